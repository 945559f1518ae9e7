package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"
)

// event is one line of go test -json.
type event struct {
	Action, Package, Test, Output string
	Elapsed                       float64
}

// packageRun collects the events of one package until it finishes.
type packageRun struct {
	output  []event
	results map[string]string // test to pass, fail or skip; absent while it runs
}

// report prints a line for each finished package, the output of failed tests, and a summary. It
// returns an error unless all expected packages passed.
func report(out io.Writer, events io.Reader, expected int) error {
	began := time.Now()
	running := map[string]*packageRun{}
	totals := map[string]int{}
	var failed []string
	finished := 0
	for decoder := json.NewDecoder(events); decoder.More(); {
		var e event
		if err := decoder.Decode(&e); err != nil {
			_, drain := io.Copy(out, events)
			return errors.Join(fmt.Errorf("read the output of go test: %w", err), drain)
		}
		p := running[e.Package]
		if p == nil {
			p = &packageRun{results: map[string]string{}}
			running[e.Package] = p
		}
		switch e.Action {
		case "build-output":
			fmt.Fprint(out, e.Output)
		case "output":
			p.output = append(p.output, e)
		case "pass", "fail", "skip":
			if e.Action == "fail" {
				failed = append(failed, e.Package+" "+e.Test+p.excerpt(e.Test))
			}
			if e.Test != "" {
				p.results[e.Test] = e.Action
				totals[e.Action]++
				continue
			}
			finished++
			p.print(out, e.Action)
			fmt.Fprintf(out, "[%2d/%d] %6v  %s  %s (%.0fs)\n", finished, expected, time.Since(began).Round(time.Second),
				strings.ToUpper(e.Action), e.Package, e.Elapsed)
			delete(running, e.Package)
		}
	}
	fmt.Fprintf(out, "%d tests passed, %d failed, %d skipped\n", totals["pass"], totals["fail"], totals["skip"])
	switch {
	case len(failed) > 0:
		return fmt.Errorf("failed:\n  %s", strings.Join(failed, "\n  "))
	case finished != expected:
		return fmt.Errorf("only %d of %d packages finished", finished, expected)
	}
	return nil
}

// excerpt returns the start of a test's output. The summary repeats it, because server logs follow
// the error and CI may keep only the last lines.
func (p *packageRun) excerpt(test string) (text string) {
	for _, e := range p.output {
		if e.Test == test && !strings.HasPrefix(e.Output, "=== ") && strings.Count(text, "\n") < 4 {
			text += fmt.Sprintf("\n    %.300s", strings.TrimSpace(e.Output))
		}
	}
	return text
}

// print shows the output of failed and unfinished tests. Of the others it shows only the lines in
// which the invariant checkers count their exceptions.
func (p *packageRun) print(out io.Writer, result string) {
	for _, e := range p.output {
		test := p.results[e.Test]
		switch {
		case strings.HasPrefix(e.Output, "=== "):
		case result == "fail" && (test == "fail" || test == ""), strings.Contains(e.Output, "exception "):
			fmt.Fprint(out, e.Output)
		}
	}
}
