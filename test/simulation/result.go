package simulation

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"walrelay/outbox"
	"walrelay/test/pgfake"
)

// Violations are named after the guarantee that they break. Package pgfake defines two more.
const (
	Delivered         = pgfake.Delivered
	Ordered           = "ordered"
	Newest            = "ends with the newest"
	BoundedDuplicates = "bounded duplicates"
	ExactlyOnce       = "exactly once"
	BoundedMemory     = "bounded memory"
	Faithful          = "faithful"
	NothingDropped    = "nothing dropped"
	Progress          = "progress"
	Paused            = "paused"
	NothingRuns       = "nothing runs" // a relay hangs or leaks goroutines, or the simulation itself fails
)

// Violation is a broken guarantee.
type Violation struct {
	Guarantee string
	At        time.Duration // since the plan started; 0 if found by the final check
	Detail    string
}

func (v Violation) String() string {
	if v.At == 0 {
		return fmt.Sprintf("guarantee %q is violated: %s", v.Guarantee, v.Detail)
	}
	return fmt.Sprintf("guarantee %q is violated at %.3fs: %s", v.Guarantee, v.At.Seconds(), v.Detail)
}

// Result is the outcome of running a plan.
type Result struct {
	Plan       Plan
	Violations []Violation
	Log        string
	Duplicated []outbox.EventID
	Counts
}

// Counts show what one or more scenarios exercised.
type Counts struct {
	Scenarios, Events, Records, Duplicates int
	Processes, Statuses                    int
	Pooled, Woken                          int // processes with a pool; temporary slots that they have streamed
	Hits                                   int // Kafka requests answered with an injected error
	Poison, Exits                          int // exits for a poison row, and for other reasons
	Unsettled                              int // rows that are published and still pending
	Lost, Losable                          int // events whose loss an exception has allowed, and others whose loss it would have
	Read, Moves                            int // events produced from a table; switches between table and WAL
	Full                                   int // scenarios in which the in-flight window filled

	Modes, Shapes tally // scenarios by configuration
	Kinds         tally // steps by kind
	Excepted      tally // events by exception
	Affected      tally // scenarios by exception
	Allowed       tally // events, exits or other cases by the allowance that they needed
	Needing       tally // scenarios by allowance
}

// tally counts by name. The zero value is ready to use.
type tally map[string]int

func (t *tally) add(name string, n int) {
	if *t == nil {
		*t = make(tally)
	}
	(*t)[name] += n
}

func (t *tally) merge(other tally) {
	for name, n := range other {
		t.add(name, n)
	}
}

func (t tally) String() string {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(t)) {
		parts = append(parts, fmt.Sprintf("%s %d", name, t[name]))
	}
	return strings.Join(parts, ", ")
}

func (c *Counts) add(d Counts) {
	c.Scenarios += d.Scenarios
	c.Events += d.Events
	c.Records += d.Records
	c.Duplicates += d.Duplicates
	c.Processes += d.Processes
	c.Statuses += d.Statuses
	c.Pooled += d.Pooled
	c.Woken += d.Woken
	c.Hits += d.Hits
	c.Poison += d.Poison
	c.Exits += d.Exits
	c.Full += d.Full
	c.Lost += d.Lost
	c.Losable += d.Losable
	c.Read += d.Read
	c.Moves += d.Moves
	c.Modes.merge(d.Modes)
	c.Shapes.merge(d.Shapes)
	c.Kinds.merge(d.Kinds)
	c.Excepted.merge(d.Excepted)
	c.Affected.merge(d.Affected)
	c.Allowed.merge(d.Allowed)
	c.Needing.merge(d.Needing)
}

func (c Counts) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%d scenarios: %d events, %d records, %d duplicates, %d produced from a table, %d switches between table and WAL\n",
		c.Scenarios, c.Events, c.Records, c.Duplicates, c.Read, c.Moves)
	fmt.Fprintf(&b, "%d processes, %d status updates checked, %d injected Kafka errors, %d exits for a poison row, %d other exits, window full in %d scenarios\n",
		c.Processes, c.Statuses, c.Hits, c.Poison, c.Exits, c.Full)
	fmt.Fprintf(&b, "%d processes with a pool, %d temporary slots\n", c.Pooled, c.Woken)
	fmt.Fprintf(&b, "configurations: %v\ntables: %v\nsteps: %v\n", c.Modes, c.Shapes, c.Kinds)

	for _, x := range exceptions {
		fmt.Fprintf(&b, "exception %s: %d events in %d scenarios\n", x, c.Excepted[string(x)], c.Affected[string(x)])
	}

	fmt.Fprintf(&b, "an exception has allowed the loss of %d events, and would have allowed that of %d more\n", c.Lost, c.Losable)
	var unneeded []string
	for _, name := range allowanceNames() {
		if c.Allowed[name] == 0 {
			unneeded = append(unneeded, name)
			continue
		}
		fmt.Fprintf(&b, "allowance %q: %d times in %d scenarios\n", name, c.Allowed[name], c.Needing[name])
	}
	fmt.Fprintf(&b, "allowances not needed: %q\n", unneeded)
	return b.String()
}

func allowanceNames() (names []string) {
	for _, a := range declared {
		names = append(names, a.name)
	}
	for _, a := range pgfake.Allowances {
		names = append(names, string(a))
	}
	return names
}

// violate records a violation at the current time.
func (w *world) violate(guarantee, format string, args ...any) {
	w.violateAt(time.Since(w.began), guarantee, format, args...)
}

// violateAt keeps the first three violations of each guarantee.
func (w *world) violateAt(at time.Duration, guarantee, format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	same := 0
	for _, v := range w.broken {
		if v.Guarantee == guarantee {
			same++
		}
	}
	if same < 3 {
		w.broken = append(w.broken, Violation{Guarantee: guarantee, At: at, Detail: fmt.Sprintf(format, args...)})
	}
}

// kind is the name under which an action is counted.
func kind(a Action) string {
	w, ok := a.(Write)
	switch {
	case !ok:
		return strings.TrimPrefix(fmt.Sprintf("%T", a), "simulation.")
	case w.Poison != NoPoison:
		return "poison " + w.Poison.String()
	case w.How != Plain:
		return "transaction " + w.How.String()
	case w.Delete:
		return "insert and delete"
	}
	return "Write"
}

func (w *world) report(r *Result) {
	w.mu.Lock()
	defer w.mu.Unlock()
	r.Violations = append(r.Violations, w.broken...)
	r.Log = w.log.String()
	r.Counts = w.counts
	r.Duplicated = w.duplicated
	r.Scenarios = 1
	r.Processes = w.processes
	r.Statuses = w.pg.Checker().Statuses()
	for a, n := range w.pg.Checker().Allowed() {
		r.Allowed.add(string(a), n)
	}

	r.Woken = r.Allowed[string(pgfake.TemporarySlot)]
	r.Modes.add(w.plan.Setup.name(), 1)
	r.Shapes.add(w.plan.Setup.Shape.String(), 1)

	for _, step := range w.plan.Steps {
		r.Kinds.add(kind(step.Do), 1)
	}

	for name := range r.Excepted {
		r.Affected.add(name, 1)
	}
	for name := range r.Allowed {
		r.Needing.add(name, 1)
	}
}
