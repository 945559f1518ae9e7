package memory

import (
	"io/fs"
	"path"
	"strconv"
	"strings"

	"walrelay/internal/size"
)

// containerLimit returns the lowest memory limit of the process's cgroup and its ancestors, or 0 if it
// finds none. root is the root of the file system.
func containerLimit(root fs.FS) (lowest size.Bytes) {
	groups, _ := fs.ReadFile(root, "proc/self/cgroup") // only Linux has it
	for line := range strings.Lines(string(groups)) {
		for _, file := range limitFiles(line) {
			text, _ := fs.ReadFile(root, file)
			limit, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64) // fails for "max" and for a missing file
			if err == nil && (lowest == 0 || size.Bytes(limit) < lowest) {
				lowest = size.Bytes(limit)
			}
		}
	}
	return lowest
}

// limitFiles returns the files that may limit the cgroup in a line of /proc/self/cgroup; see cgroups(7).
// A container often has its own cgroup mounted as the root, whatever path the line gives.
func limitFiles(line string) (files []string) {
	_, line, _ = strings.Cut(strings.TrimSpace(line), ":")
	controller, group, _ := strings.Cut(line, ":")
	for group = path.Join("/", group); ; group = path.Dir(group) {
		dir := path.Join("sys/fs/cgroup", controller, group)
		switch controller {
		case "": // version 2
			files = append(files, dir+"/memory.max", dir+"/memory.high")
		case "memory":
			files = append(files, dir+"/memory.limit_in_bytes")
		}

		if group == "/" {
			return files
		}
	}
}
