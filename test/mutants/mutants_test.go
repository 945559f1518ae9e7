package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// Every patch applies and refers to an existing guarantee and existing tests.
func TestCatalogue(t *testing.T) {
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}

	all, err := catalogue(os.DirFS("patches"))
	if err != nil {
		t.Fatal(err)
	}

	for _, m := range all {
		t.Run(m.name, func(t *testing.T) {
			t.Parallel()
			if !slices.Contains(guarantees, m.breaks) {
				t.Errorf("%q is not a guarantee in docs/concepts/guarantees.md", m.breaks)
			}

			for _, c := range m.catches {
				if !hasTest(t, filepath.Join(root, c.dir), c.name) {
					t.Errorf("%s: there is no such test", c)
				}
			}
			if err := apply(t.Context(), root, m.patch, "--check"); err != nil {
				t.Errorf("the patch is stale, regenerate it: %v", err)
			}
		})
	}
}

// hasTest reports whether the package in dir declares the test, and spells out the name of its subtest. Only a run
// can verify the deeper levels, and the part of a name that follows a regular expression operator.
func hasTest(t *testing.T, dir, name string) bool {
	t.Helper()
	name, subtest, _ := strings.Cut(name, "/")
	if i := strings.IndexAny(subtest, `/.*([$`); i >= 0 {
		subtest = subtest[:i]
	}

	files, err := filepath.Glob(filepath.Join(dir, "*_test.go"))
	if err != nil {
		t.Fatal(err)
	}

	var source strings.Builder
	for _, file := range files {
		b, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		source.Write(b)
	}
	return strings.Contains(source.String(), "\nfunc "+name+"(t *testing.T)") && spells(strings.ReplaceAll(source.String(), " ", "_"), subtest)
}

// spells reports whether name is the beginning of a string literal in source, or of several that are joined by spaces.
func spells(source, name string) bool {
	for i, c := range name {
		if c == '_' && strings.Contains(source, `"`+name[:i]+`"`) && spells(source, name[i+1:]) {
			return true
		}
	}
	return strings.Contains(source, `"`+name)
}

func TestHasTest(t *testing.T) {
	dir := t.TempDir()
	const source = "package x\n\n// func TestOld(t *testing.T) {}\n\nfunc TestNew(t *testing.T) { run(\"a lost slot\", \"wal\", \"exactly-once\") }\n"
	if err := os.WriteFile(filepath.Join(dir, "x_test.go"), []byte(source), 0o644); err != nil {
		t.Fatal(err)
	}

	for name, want := range map[string]bool{
		"TestNew": true, "TestNew/a_lost": true, "TestNew/wal_exactly-once/17": true, "TestNew/a_(lost|moved)": true,
		"TestOld": false, "TestNe": false, "TestNew/a_moved": false, "TestNew/wal_at-least-once": false,
	} {
		if got := hasTest(t, dir, name); got != want {
			t.Errorf("hasTest(%q) = %v, want %v", name, got, want)
		}
	}
}

func TestHeader(t *testing.T) {
	const diff = "--- a/x.go\n+++ b/x.go\n@@ -1 +1 @@\n-a\n+Bug: not of the header\n"
	m, err := parse([]byte("Bug: a b\nBreaks: ordered\nCatch: ./x TestX/a -y=1\nCatch: ./z TestZ\n\nWhy: so.\n\n" + diff))
	if err != nil || m.bug != "a b" || m.breaks != "ordered" || !slices.Equal(m.files, []string{"x.go"}) {
		t.Errorf("%+v, %v", m, err)
	}
	if len(m.catches) != 2 || m.catches[0].String() != "./x TestX/a -y=1" || m.catches[0].pattern() != "^TestX$/^a" {
		t.Errorf("catches %v", m.catches)
	}

	for _, bad := range []string{
		"Breaks: ordered\nCatch: ./x TestX\n" + diff,
		"Bug: a\nCatch: ./x TestX\n" + diff,
		"Bug: a\nBreaks: ordered\n" + diff,
		"Bug: a\nBreaks: ordered\nCatch: ./x\n" + diff,
		"Bug: a\nBreaks: ordered\nCatch: ./x TestX\n",
	} {
		if _, err := parse([]byte(bad)); err == nil {
			t.Errorf("no error for %q", bad)
		}
	}
}

func TestSummary(t *testing.T) {
	for _, c := range []struct{ output, want string }{
		{"=== RUN   TestA\n--- FAIL: TestA (0.1s)\n    --- FAIL: TestA/b (0.1s)\n--- FAIL: TestC (0s)\n", "TestA/b"},
		{"=== RUN   TestA\n    x.go:1: guarantee \"ordered\" is violated at 3s: x\n to repeat it: go test -sim.seed=42\n--- FAIL: TestA (0.1s)\n",
			`TestA ("ordered" violated, seed 42)`},
		{"=== RUN   TestA\npanic: x\n", "TestA (panicked)"},
	} {
		if got := (outcome{failed: true, output: c.output}).summary(); got != c.want {
			t.Errorf("%q, want %q", got, c.want)
		}
	}
}
