package main

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

const (
	testTimeout = 3 * time.Minute  // per test
	killDelay   = 10 * time.Second // after the timeout

	simulationDir = "./test/simulation"
)

// build compiles a test binary separately, so that a build error does not count as detection.
func (t *tree) build(ctx context.Context, dir string) (binary string, err error) {
	binary = filepath.Join(t.bin, strings.ReplaceAll(strings.TrimPrefix(dir, "./"), "/", "_")+".test")
	if t.built[dir] {
		return binary, nil
	}

	args := []string{"test", "-c", "-vet=off", "-ldflags=-s", "-o", binary}
	if dir == simulationDir {
		args = append(args, "-tags=synctests")
	}

	cmd := exec.CommandContext(ctx, "go", append(args, dir)...)
	cmd.Dir = t.dir
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("%s does not build: %w\n%s", dir, err, out)
	}
	t.built[dir] = true
	return binary, nil
}

// outcome is the result of one test run.
type outcome struct {
	failed bool
	empty  bool // nothing was run, or all of it skipped
	output string
}

func (t *tree) test(ctx context.Context, binary string, c catch) outcome {
	ctx, cancel := context.WithTimeout(ctx, c.timeout+killDelay)
	defer cancel()
	cmd := exec.CommandContext(ctx, binary, append([]string{
		"-test.v", "-test.failfast", "-test.timeout=" + c.timeout.String(), "-test.run=" + c.pattern()}, c.args...)...)
	if c.dir == simulationDir {
		cmd.Args = append(cmd.Args, "-sim.shrink=0s")
	}

	cmd.Dir = filepath.Join(t.dir, c.dir)
	// A prebuilt program lacks the mutation. Without one, the fixture builds it from the copy.
	cmd.Env = append(cmd.Environ(), "WALRELAY_BINARY=")
	out, err := cmd.CombinedOutput()
	o := outcome{failed: err != nil, output: string(out)}
	o.empty = strings.Contains(o.output, "no tests to run") || strings.Contains(o.output, "--- SKIP: ")
	return o
}

var (
	failedTest = regexp.MustCompile(`(?m)^ *--- FAIL: (\S+)`)
	ranTest    = regexp.MustCompile(`(?m)^=== (?:RUN|CONT)\s+(\S+)`)
	broken     = regexp.MustCompile(`guarantee "([^"]+)" is violated`)
	repeat     = regexp.MustCompile(`-sim\.seed=(\d+)`)
)

// timedOut reports whether the test ran out of time, which a busy machine alone can cause.
func (o outcome) timedOut() bool { return strings.Contains(o.output, "panic: test timed out") }

// summary returns the failed test's name, the violated guarantees and the seed.
func (o outcome) summary() string {
	name := "?"
	for _, m := range failedTest.FindAllStringSubmatch(o.output, -1) {
		if name == "?" || strings.HasPrefix(m[1], name+"/") { // a subtest, listed after its parent
			name = m[1]
		}
	}

	var details []string
	if name == "?" {
		if ran := ranTest.FindAllStringSubmatch(o.output, -1); len(ran) > 0 {
			name = ran[len(ran)-1][1]
		}
		details = append(details, "panicked")
	}

	var guarantees []string
	for _, m := range broken.FindAllStringSubmatch(o.output, -1) {
		if p := fmt.Sprintf("%q", m[1]); !slices.Contains(guarantees, p) {
			guarantees = append(guarantees, p)
		}
	}
	if len(guarantees) > 0 {
		details = append(details, strings.Join(guarantees, ", ")+" violated")
	}
	if m := repeat.FindStringSubmatch(o.output); m != nil {
		details = append(details, "seed "+m[1])
	}
	if len(details) == 0 {
		return name
	}
	return name + " (" + strings.Join(details, ", ") + ")"
}
