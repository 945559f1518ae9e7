package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"
)

// The binary's size determines how long the container image takes to pull. Most of it is also resident, so a
// larger binary needs a larger outsideHeap in package memory.
func TestProgramIsSmall(t *testing.T) {
	if testing.Short() {
		t.Skip("links the program")
	}

	program := filepath.Join(t.TempDir(), "walrelay")
	build := exec.CommandContext(t.Context(), "go", "build", "-ldflags=-s -w", "-o", program, ".")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}

	info, err := os.Stat(program)
	if err != nil {
		t.Fatal(err)
	}
	if megabytes := float64(info.Size()) / 1e6; megabytes > 40 {
		t.Errorf("%.1f MB: does something use text/template, which keeps every method of every type (5 MB)?", megabytes)
	}
}

// The package variables of every command count toward the relay's memory limit. A regular expression that repeats
// a Unicode class can take more than a megabyte.
func TestInitializationIsSmall(t *testing.T) {
	const limit = 1 << 20 // per package

	self := exec.CommandContext(t.Context(), os.Args[0], "-test.list=^$")
	self.Env = append(os.Environ(), "GODEBUG=inittrace=1")
	trace, err := self.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, trace)
	}

	packages := regexp.MustCompile(`(?m)^init (walrelay/\S+) .* (\d+) bytes`).FindAllStringSubmatch(string(trace), -1)
	if len(packages) == 0 {
		t.Fatalf("the trace names none of our packages:\n%s", trace)
	}

	for _, p := range packages {
		allocated, err := strconv.Atoi(p[2])
		if err != nil {
			t.Fatal(err)
		}
		if allocated > limit {
			t.Errorf("%s allocates %d bytes at startup, want at most %d: use sync.OnceValue for large variables", p[1], allocated, limit)
		}
	}
}
