package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"testing"
)

// Detects mutants that no longer compile without the cost of a full run.
func TestPatchesCompile(t *testing.T) {
	root, err := moduleRoot(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	all, err := catalogue(os.DirFS("patches"))
	if err != nil {
		t.Fatal(err)
	}

	checker := newChecker(listPackages(t, root))
	for _, m := range all {
		t.Run(m.name, func(t *testing.T) {
			t.Parallel()
			patched := &tree{root: root, dir: t.TempDir()}
			dirs := make(map[string]bool)
			for _, file := range m.files {
				if err := patched.copy(file); err != nil && !errors.Is(err, os.ErrNotExist) {
					t.Fatal(err)
				}
				dirs[filepath.Dir(file)] = true
			}

			if err := patched.applyMutant(t.Context(), m); err != nil {
				t.Fatal(err)
			}
			if len(dirs) > 1 {
				patched.compile(t, m.files, slices.Collect(maps.Keys(dirs)))
				return
			}

			for dir := range dirs {
				if err := checker.check(filepath.Join(root, dir), filepath.Join(patched.dir, dir)); err != nil {
					t.Error(err)
				}
			}
		})
	}
}

// compile builds the patched files through an overlay. It is slower than check, but handles patches
// that span packages.
func (t *tree) compile(tb testing.TB, files, dirs []string) {
	tb.Helper()
	replace := make(map[string]string)
	for _, file := range files {
		replace[filepath.Join(t.root, file)] = filepath.Join(t.dir, file)
	}

	b, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		tb.Fatal(err)
	}

	overlay := filepath.Join(t.dir, "overlay.json")
	if err := os.WriteFile(overlay, b, 0o644); err != nil {
		tb.Fatal(err)
	}

	args := []string{"build", "-overlay", overlay}
	for _, dir := range dirs {
		args = append(args, "./"+dir)
	}
	if _, err := output(tb.Context(), t.root, "go", args...); err != nil {
		tb.Error(err)
	}
}

// builds are the packages of the module and all that they import, by import path.
type builds map[string]build

type build struct {
	ImportPath, Dir string
	GoFiles         []string
	Export          string // path of the export data
}

func listPackages(t *testing.T, root string) builds {
	t.Helper()
	out, err := output(t.Context(), root, "go", "list", "-export", "-deps", "-json=ImportPath,Dir,GoFiles,Export", "./...")
	if err != nil {
		t.Fatal(err)
	}

	known := make(builds)
	for dec := json.NewDecoder(bytes.NewReader(out)); ; {
		var b build
		switch err := dec.Decode(&b); {
		case errors.Is(err, io.EOF):
			return known
		case err != nil:
			t.Fatal(err)
		}
		known[b.ImportPath] = b
	}
}

// checker type-checks patched packages. It reads each import once, since that costs more than checking a package.
type checker struct {
	known builds

	mu      sync.Mutex // an importer is not safe for concurrent use
	fset    *token.FileSet
	exports types.Importer
}

func newChecker(known builds) *checker {
	fset := token.NewFileSet()
	exports := importer.ForCompiler(fset, runtime.Compiler, func(path string) (io.ReadCloser, error) {
		return os.Open(known[path].Export)
	})
	return &checker{known: known, fset: fset, exports: exports}
}

// check type-checks the package in dir, preferring files from the patched directory.
func (c *checker) check(dir, patched string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, b := range c.known {
		if b.Dir != dir {
			continue
		}

		var files []*ast.File
		for _, name := range b.GoFiles {
			path := filepath.Join(patched, name)
			if _, err := os.Stat(path); err != nil {
				path = filepath.Join(dir, name)
			}
			f, err := parser.ParseFile(c.fset, path, nil, parser.SkipObjectResolution)
			if err != nil {
				return err
			}
			files = append(files, f)
		}

		_, err := (&types.Config{Importer: c.exports}).Check(b.ImportPath, c.fset, files, nil)
		return err
	}
	return nil // it holds tests only
}
