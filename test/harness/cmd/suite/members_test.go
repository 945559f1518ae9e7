package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"walrelay/test/harness"
)

func TestMembers(t *testing.T) {
	const source = `package p
func TestDirect(t *T)   { harness.Only(t, harness.Long) }
func TestIndirect(t *T) { cases[0](t) }
func TestVersion(t *T)  { if harness.Postgres(t).Major > 15 {} }
func TestPinned(t *T)   { harness.Postgres(t, harness.Major(19)) }
func TestPlain(t *T)    { other.Long() }
func helper(t *T)       { harness.Only(t, harness.Long) }
var cases = []func(*T){helper}`

	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "p_test.go"), []byte(source), 0o644); err != nil {
		t.Fatal(err)
	}

	for suite, want := range map[harness.Suite]string{"long": "TestDirect TestIndirect", "versions": "TestPinned TestVersion", "examples": ""} {
		if got, err := members(dir, suite); err != nil || strings.Join(got, " ") != want {
			t.Errorf("%s: got %v, %v; want %s", suite, got, err, want)
		}
	}
	if got, err := callers(dir, "helper"); err != nil || strings.Join(got, " ") != "TestIndirect" {
		t.Errorf("callers: got %v, %v", got, err)
	}
	if got, err := pinned(dir); err != nil || strings.Join(got, " ") != "TestPinned" {
		t.Errorf("pinned: got %v, %v", got, err)
	}
}

func TestSameWithShort(t *testing.T) {
	const source = `package p
import ("walrelay/test/harness"; other "walrelay/test/integration/fixture")
func TestPlain(t *T)   { strings.Fields("") }
func TestSmaller(t *T) { size() }
func TestServer(t *T)  { harness.Postgres(t) }
func TestRenamed(t *T) { other.New(t) }
func size() int        { if testing.Short() { return 1 }; return 9 }
`
	for main, want := range map[string]string{"harness.Run(m)": "TestPlain", "size()": ""} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, "p_test.go"), []byte(source+"func TestMain(m *M) { "+main+" }"), 0o644); err != nil {
			t.Fatal(err)
		}
		if got, err := sameWithShort(dir); err != nil || strings.Join(got, " ") != want {
			t.Errorf("with %s in TestMain: got %v, %v; want %s", main, got, err, want)
		}
	}
}
