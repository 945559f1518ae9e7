package main

import (
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const root = "../../../../"

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(root + path)
	if err != nil {
		t.Fatal(err)
	}
	return strings.ReplaceAll(string(text), "\\\n", "")
}

func matches(pattern, text string) (all []string) {
	for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		all = append(all, m[1])
	}
	return all
}

// CI runs make test and the targets in EXTENDED, so a suite or target that is missing there never runs.
func TestCIRunsEveryTarget(t *testing.T) {
	for _, target := range []string{"test", "test-extended"} {
		if !strings.Contains(read(t, ".ci/run"), "\nmake "+target+" ") {
			t.Errorf(".ci/run does not run make %s", target)
		}
	}
	makefile := read(t, "Makefile")
	extended := strings.Fields(strings.Join(matches(`(?m)^EXTENDED :=(.*)`, makefile), " "))
	suites := matches(`(?m)^\t\w+ +Suite = "(\w+)"`, read(t, "test/harness/suite.go"))
	if len(suites) == 0 {
		t.Fatal("no suite was found in test/harness/suite.go")
	}
	for _, name := range slices.Concat(suites, []string{"integration", "simulation", "chaos"}, matches(`(?m)^test-(\w+):.*## `, makefile)) {
		if !slices.Contains(extended, "test-"+name) && !slices.Contains([]string{"fast", "all", "extended"}, name) {
			t.Errorf("make test-%s is not in EXTENDED, so CI does not run it", name)
		}
	}
}

// The targets select from "go list ./...", which omits other modules and files with build tags.
func TestCIRunsEveryPackage(t *testing.T) {
	t.Chdir(root)
	selected, err := selectTests("")
	if err != nil {
		t.Fatal(err)
	}
	files, err := exec.Command("git", "ls-files", "*_test.go").Output()
	if err != nil {
		t.Fatal(err)
	}
	for _, dir := range slices.Compact(matches(`(?m)^(.*)/[^/\n]*$`, string(files))) {
		if !slices.ContainsFunc(selected, func(s selection) bool { return s.path == "walrelay/"+dir }) {
			t.Errorf("no target runs the tests in %s", dir)
		}
	}
}
