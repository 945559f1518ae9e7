package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"text/tabwriter"
	"time"
)

const (
	timesPath      = workDir + "/times.tsv"
	progressPeriod = time.Minute
)

var (
	outcomeLine = regexp.MustCompile(`(?m)--- (PASS|FAIL|SKIP): (\S+) \(`)
	// routineLine matches what go test prints about a test that passes.
	routineLine = regexp.MustCompile(`(?m)^(=== (RUN|PAUSE|CONT) |\s*--- (PASS|SKIP): ).*\n`)
	// ownerLine names the test to which the following lines belong.
	ownerLine = regexp.MustCompile(`^=== (?:RUN|CONT|NAME) +(\S+)`)
)

// report prints the progress of a run and its summary. add is safe for concurrent use.
type report struct {
	out     io.Writer
	verbose bool
	began   time.Time

	mu struct {
		sync.Mutex
		expected int
		results  []result
		printed  time.Time // of the last line of progress
	}
}

func newReport(out io.Writer, verbose bool) *report {
	return &report{out: out, verbose: verbose, began: time.Now()}
}

// expect announces the jobs whose results will follow.
func (r *report) expect(jobs []job) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.expected = len(r.mu.results) + len(jobs)
}

func (r *report) add(ended result) {
	if ended.err == nil {
		ended.err = ended.missingOutcome()
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.results = append(r.mu.results, ended)
	switch {
	case ended.err != nil:
		fmt.Fprintf(r.out, "FAIL %v: %v\n%s", ended.job, ended.err, ended.failures())
	case r.verbose, ended.pkg == nil:
		fmt.Fprint(r.out, ended.output)
	}

	if r.mu.expected > 0 && time.Since(r.mu.printed) >= progressPeriod {
		r.mu.printed = time.Now()
		fmt.Fprintf(r.out, "[%d/%d] %v  %v\n", len(r.mu.results), r.mu.expected, time.Since(r.began).Round(time.Second), ended.job)
	}
}

// outcomes returns PASS, FAIL or SKIP for each test and subtest that has ended.
func (r result) outcomes() map[string]string {
	all := map[string]string{}
	for _, m := range outcomeLine.FindAllStringSubmatch(r.output, -1) {
		all[m[2]] = m[1]
	}
	return all
}

// missingOutcome detects a process that has exited with 0 without running its tests.
func (r result) missingOutcome() error {
	outcomes := r.outcomes()
	for _, test := range r.tests {
		if outcomes[test] == "" {
			return fmt.Errorf("%s did not run", test)
		}
	}
	return nil
}

// failures returns the output without that of the tests that have passed or skipped themselves.
func (r result) failures() string {
	outcomes := r.outcomes()
	var text strings.Builder
	owner := ""
	for line := range strings.Lines(r.output) {
		if m := ownerLine.FindStringSubmatch(line); m != nil {
			owner = m[1]
			continue
		}

		passed := outcomes[owner] == "PASS" || outcomes[owner] == "SKIP"
		if outcomeLine.MatchString(line) {
			owner = "" // what follows, such as a panic or leaked goroutines, belongs to the process
			passed = false
		}
		if !passed && !routineLine.MatchString(line) {
			text.WriteString(line)
		}
	}
	return text.String()
}

// total sums the results of a target.
type total struct {
	target       string
	began, ended time.Time
	cpu          time.Duration
	outcomes     map[string]int
	failed       bool
}

func (t *total) add(r result) {
	if t.began.IsZero() || r.began.Before(t.began) {
		t.began = r.began
	}
	if r.ended.After(t.ended) {
		t.ended = r.ended
	}

	t.cpu += r.cpu
	t.failed = t.failed || r.err != nil
	for _, outcome := range r.outcomes() {
		t.outcomes[outcome]++
	}
}

// finish prints the summary, and returns an error unless every job has ended and passed. The summary repeats the start of
// each failure, because CI may keep only the last lines.
func (r *report) finish(omitted []string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	var totals []*total
	var errs []error
	var times strings.Builder
	all := total{outcomes: map[string]int{}}
	for _, ended := range r.mu.results {
		i := slices.IndexFunc(totals, func(t *total) bool { return t.target == ended.target })
		if i < 0 {
			i = len(totals)
			totals = append(totals, &total{target: ended.target, outcomes: map[string]int{}})
		}

		totals[i].add(ended)
		all.add(ended)
		fmt.Fprintf(&times, "%.1f\t%.1f\t%.1f\t%v\n", ended.began.Sub(r.began).Seconds(), ended.ended.Sub(ended.began).Seconds(), ended.cpu.Seconds(), ended.job)
		if ended.err != nil {
			errs = append(errs, fmt.Errorf("%v: %w (%s)%s", ended.job, ended.err, ended.logPath(), excerpt(ended.failures())))
		}
	}

	table := tabwriter.NewWriter(r.out, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(table, "target\tresult\tpassed\twall\tCPU\t")
	for _, t := range totals {
		word := "ok"
		if t.failed {
			word = "FAILED"
		}
		fmt.Fprintf(table, "%s\t%s\t%d\t%.0f s\t%.0f s\t\n", t.target, word, t.outcomes["PASS"], t.ended.Sub(t.began).Seconds(), t.cpu.Seconds())
	}

	errs = append(errs, table.Flush(), os.WriteFile(timesPath, []byte("start\twall\tCPU\tjob\n"+times.String()), 0o644))
	printCostliest(r.out, r.mu.results)
	for _, what := range omitted {
		fmt.Fprintln(r.out, "left to make test-all:", what)
	}

	fmt.Fprintf(r.out, "%d passed, %d failed, %d skipped\n", all.outcomes["PASS"], all.outcomes["FAIL"], all.outcomes["SKIP"])
	if len(r.mu.results) != r.mu.expected {
		errs = append(errs, fmt.Errorf("only %d of %d jobs have ended", len(r.mu.results), r.mu.expected))
	}
	if matchedNoSubtest(r.mu.results) {
		errs = append(errs, errors.New("-run matches no subtest"))
	}
	return errors.Join(errs...)
}

// matchedNoSubtest reports whether no job has run a test at the depth that -run asks for. go test would pass.
func matchedNoSubtest(results []result) (none bool) {
	for _, r := range results {
		for name := range r.outcomes() {
			if r.wanted.reaches(name) {
				return false
			}
			none = true
		}
	}
	return none
}

// printCostliest lists the jobs that took the most CPU time, because CI does not keep the file of times.
func printCostliest(out io.Writer, results []result) {
	const (
		listed = 40
		least  = 15 * time.Second
	)

	sorted := slices.SortedFunc(slices.Values(results), func(a, b result) int { return cmp.Compare(b.cpu, a.cpu) })
	for _, r := range sorted[:min(listed, len(sorted))] {
		if r.cpu >= least {
			fmt.Fprintf(out, "%5.0f s of CPU: %v\n", r.cpu.Seconds(), r.job)
		}
	}
}

// excerpt returns the first lines of a failure, indented.
func excerpt(output string) (text string) {
	for line := range strings.Lines(output) {
		if strings.Count(text, "\n") < 4 {
			text += fmt.Sprintf("\n    %.300s", strings.TrimSpace(line))
		}
	}
	return text
}
