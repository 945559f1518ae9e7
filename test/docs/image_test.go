package docs

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// execCommand finds the program of a command that bypasses the image's entry point, also in Go code that assembles it.
var execCommand = regexp.MustCompile(`kubectl exec [^\n]*?-- (?:" \+ )?([\w/.]+)|docker (?:compose )?exec (?:-\w+ )*[\w-]+ ([\w/]+)`)

// The image has no shell, so the program must be one of its files.
func TestPrintedCommandsRunInTheImage(t *testing.T) {
	dockerfile := read(t, "Dockerfile")
	stage := dockerfile[strings.LastIndex(dockerfile, "\nFROM "):]

	var programs []string
	searchPath := regexp.MustCompile(`(?m)^ENV PATH=(\S+)`).FindStringSubmatch(stage)
	for _, copied := range regexp.MustCompile(`(?m)^COPY .* (\S+)$`).FindAllStringSubmatch(stage, -1) {
		programs = append(programs, copied[1])
		if searchPath != nil && slices.Contains(strings.Split(searchPath[1], ":"), path.Dir(copied[1])) {
			programs = append(programs, path.Base(copied[1]))
		}
	}

	found := 0
	err := fs.WalkDir(os.DirFS("../.."), ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && (name == "test" || d.Name() == "importer" || (name != "." && strings.HasPrefix(d.Name(), "."))): // the importer's run in Debezium's image
			return fs.SkipDir
		case strings.HasSuffix(name, "_test.go") || !slices.Contains([]string{".go", ".md", ".yaml", ".txt"}, path.Ext(name)):
			return nil
		}

		for _, m := range execCommand.FindAllStringSubmatch(read(t, name), -1) {
			program := strings.Replace(m[1]+m[2], "why.Command", "walrelay", 1)
			found++
			if !slices.Contains(programs, program) && !strings.HasPrefix(m[0], "docker exec or ") { // that is prose
				t.Errorf("%s has %q, but the image has only %q", name, m[0], programs)
			}
		}
		return nil
	})
	if err != nil || found < 4 {
		t.Errorf("found %d commands: %v", found, err)
	}
}
