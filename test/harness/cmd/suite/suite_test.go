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
func TestPlain(t *T)    { other.Long() }
func helper(t *T)       { harness.Only(t, harness.Long) }
var cases = []func(*T){helper}`
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "p_test.go"), []byte(source), 0o644); err != nil {
		t.Fatal(err)
	}
	for suite, want := range map[harness.Suite]string{"long": "TestDirect TestIndirect", "versions": "TestVersion", "examples": ""} {
		if got, err := members(dir, suite); err != nil || strings.Join(got, " ") != want {
			t.Errorf("%s: got %v, %v; want %s", suite, got, err, want)
		}
	}
}

func TestReport(t *testing.T) {
	const passing = `{"Action":"output","Package":"a","Test":"TestA","Output":"noise"}
		{"Action":"pass","Package":"a","Test":"TestA"} {"Action":"pass","Package":"a"}`
	const crashing = `{"Action":"output","Package":"b","Test":"TestB","Output":"panic"} {"Action":"fail","Package":"b"}`
	var out strings.Builder
	if err := report(&out, strings.NewReader(passing), 1); err != nil {
		t.Error(err)
	}
	if report(&out, strings.NewReader(passing), 2) == nil {
		t.Error("a package that did not finish was accepted")
	}
	if report(&out, strings.NewReader(passing+crashing), 2) == nil {
		t.Error("a failed package was accepted")
	}
	const failing = `{"Action":"output","Package":"c","Test":"TestC","Output":"got 1"} {"Action":"fail","Package":"c","Test":"TestC"}`
	if err := report(&out, strings.NewReader(failing), 1); err == nil || !strings.Contains(err.Error(), "got 1") {
		t.Errorf("the summary lacks the test's error: %v", err)
	}
	if got := out.String(); !strings.Contains(got, "panic") || strings.Contains(got, "noise") {
		t.Errorf("want the output of the unfinished test only, got:\n%s", got)
	}
}
