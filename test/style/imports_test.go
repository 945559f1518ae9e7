package style

import (
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// layers lists the top-level folders. A package may import only from its own folder and from those on later lines.
var layers = [][]string{
	{"cmd", "examples", "packaging"},
	{"runner"},
	{"config"},
	{"relay"},
	{"replication", "polling"},
	{"delivery", "migrations"},
	{"sink", "postgres"},
	{"decoder", "router", "checkpoint", "inbox"},
	{"outbox"},
	{"internal"},
}

var (
	pure = []string{"decoder", "router", "checkpoint"}

	// impure matches the imports that would give a pure package I/O, goroutines, logging or a driver.
	impure = regexp.MustCompile(`^(context|net|net/http|syscall|(os|log|database)(/.*)?|golang.org/x/(sync|sys)/.*|` +
		`github.com/jackc/pgx/v5(/pgconn|/pgxpool|/stdlib)?|github.com/twmb/franz-go/.*)$`)

	testCode = regexp.MustCompile(`^(testing$|walrelay/test/|github.com/chromedp/)`)
)

func layerOf(folder string) int {
	return slices.IndexFunc(layers, func(line []string) bool { return slices.Contains(line, folder) })
}

// The test reads the files itself, so that it also covers those for other operating systems.
func TestImportsPointOneWay(t *testing.T) {
	err := fs.WalkDir(os.DirFS("../.."), ".", func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && path != "." && (path == "test" || strings.HasPrefix(d.Name(), ".")) {
			return fs.SkipDir
		}
		if err == nil && strings.HasSuffix(path, ".go") && !strings.HasSuffix(path, "_test.go") {
			return checkImports(t, path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

func checkImports(t *testing.T, path string) error {
	file, err := parser.ParseFile(token.NewFileSet(), filepath.Join("../..", path), nil, parser.ImportsOnly)
	if err != nil {
		return err
	}

	from, _, _ := strings.Cut(path, "/")
	if layerOf(from) < 0 {
		t.Errorf("the folder of %s is not in layers", path)
	}

	for _, spec := range file.Imports {
		imported := strings.Trim(spec.Path.Value, `"`)
		inModule, ours := strings.CutPrefix(imported, "walrelay/")
		to, _, _ := strings.Cut(inModule, "/")
		switch {
		case testCode.MatchString(imported):
			t.Errorf("%s imports %s, which is for tests", path, imported)
		case ours && to != from && layerOf(to) <= layerOf(from):
			t.Errorf("%s imports %s, which is not on a later line", path, imported)
		case slices.Contains(pure, from) && impure.MatchString(imported):
			t.Errorf("%s imports %s, but package %s must be pure", path, imported, from)
		}
	}
	return nil
}
