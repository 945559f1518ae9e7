package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// The binary's size determines how long the container image takes to pull.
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
	if megabytes := float64(info.Size()) / 1e6; megabytes > 38 {
		t.Errorf("%.1f MB: does something use text/template, which keeps every method of every type (5 MB)?", megabytes)
	}
}
