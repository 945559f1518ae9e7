package main

import (
	"errors"
	"os"
	"strings"
	"testing"
	"time"
)

func TestReport(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.MkdirAll(workDir, 0o755); err != nil {
		t.Fatal(err)
	}

	const passing = "=== RUN   TestA\n    a_test.go:1: noise\nexception noise: 9 events in 1 scenarios\n--- PASS: TestA (0.00s)\n"
	exit := errors.New("exit status 1")
	for name, c := range map[string]struct {
		output        string
		exit          error
		jobs          int
		failure, line string
	}{
		"passed":      {passing, nil, 1, "", "1 passed, 0 failed, 0 skipped"},
		"interrupted": {passing, nil, 2, "only 1 of 2 jobs", ""},
		"never ran":   {"PASS\n", nil, 1, "TestA did not run", ""},
		"failed": {passing + "=== RUN   TestB\n    b_test.go:1: got 1\n--- FAIL: TestB (0.00s)\n", exit, 1,
			"got 1", "1 passed, 1 failed, 0 skipped"},
		"crashed": {passing + "=== RUN   TestB\npanic: nil map\n", exit, 1, "panic: nil map", "FAILED"},
		"leaked":  {passing + "PASS\ngoroutines are left over\n", exit, 1, "goroutines are left over", "FAILED"},
	} {
		var out strings.Builder
		r := newReport(&out, false)
		r.expect(make([]job, c.jobs))

		j := job{selection: selection{target: "quick", pkg: &testPackage{ImportPath: "walrelay/a"}, tests: []string{"TestA"}}}
		r.add(result{job: j, output: c.output, err: c.exit})
		err := r.finish(nil)
		if (err != nil) != (c.failure != "") || err != nil && !strings.Contains(err.Error(), c.failure) {
			t.Errorf("%s: got the error %v, want %q", name, err, c.failure)
		}
		if !strings.Contains(out.String(), c.line) || strings.Contains(out.String(), "noise") {
			t.Errorf("%s: want %q and no output of a passed test, got:\n%s", name, c.line, out.String())
		}
	}
}

func TestCostliestJobs(t *testing.T) {
	var results []result
	for target, seconds := range map[string]time.Duration{"cheap": 1, "costly": 20, "costliest": 300} {
		results = append(results, result{job: job{selection: selection{target: target}}, cpu: seconds * time.Second})
	}

	var out strings.Builder
	printCostliest(&out, results)
	if want := "  300 s of CPU: costliest\n   20 s of CPU: costly\n"; out.String() != want {
		t.Errorf("got\n%swant\n%s", &out, want)
	}
}
