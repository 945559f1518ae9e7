package harness

import "syscall"

// dataParent returns the directory for the data of test servers, or "" for the temporary directory. They use less CPU
// time in memory, but need room there for the WAL of a dozen servers.
func dataParent() string {
	const (
		tmpfs  = "/dev/shm"
		needed = 8 << 30
	)

	var stat syscall.Statfs_t
	if syscall.Statfs(tmpfs, &stat) != nil || stat.Bavail*uint64(stat.Bsize) < needed {
		return ""
	}
	return tmpfs
}
