package main

import (
	"context"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// binary returns the absolute path of the selection's test binary.
func (s selection) binary() string {
	return filepath.Join(s.binaryDir(), path.Base(s.pkg.ImportPath)+".test")
}

// binaryDir separates the build configurations. It also separates the trees whose packages share names, because
// go test names a binary after the last element of the import path.
func (s selection) binaryDir() string {
	dir := "unit"
	switch {
	case strings.Contains(s.pkg.name(), "/integration/"):
		dir = "integration"
	case strings.HasPrefix(s.pkg.name(), "test/"):
		dir = "test"
	case strings.HasPrefix(s.pkg.name(), "cmd/"):
		dir = "cmd"
	}
	return filepath.Join(s.pkg.root(), workDir, dir+strings.Join(s.buildFlags(), ""))
}

func (s selection) buildFlags() (flags []string) {
	if s.race {
		flags = append(flags, "-race")
	}
	if s.synctests {
		flags = append(flags, "-tags=synctests")
	}
	return flags
}

// build compiles all test binaries before any test starts, so that the compiler does not delay the servers and
// relays of a running test. It links only the binaries that are out of date.
func build(ctx context.Context, selections []selection) (result, error) {
	batches := map[string][]selection{}
	for _, s := range selections {
		if s.pkg != nil && !slices.ContainsFunc(batches[s.binaryDir()], func(other selection) bool { return other.pkg == s.pkg }) {
			batches[s.binaryDir()] = append(batches[s.binaryDir()], s)
		}
	}

	r := result{job: job{selection: selection{target: "build"}}, began: time.Now()}
	for _, dir := range slices.Sorted(maps.Keys(batches)) {
		batch := batches[dir]
		// Debugging information slows the linker, and stack traces do not need it.
		args := append([]string{"test", "-c", "-vet=off", "-ldflags=-s -w", "-o", dir + string(filepath.Separator)}, batch[0].buildFlags()...)
		for _, s := range batch {
			args = append(args, s.pkg.ImportPath)
		}

		cmd := exec.CommandContext(ctx, "go", args...)
		cmd.Stdout = os.Stderr
		cmd.Stderr = os.Stderr
		if batch[0].race {
			cmd.Env = append(os.Environ(), "CGO_ENABLED=1")
		}

		fmt.Printf("building %s: %d packages\n", filepath.Base(dir), len(batch))
		if err := cmd.Run(); err != nil {
			return r, fmt.Errorf("build the tests: %w", err)
		}
		r.cpu += cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	}
	r.ended = time.Now()
	return r, nil
}
