package chaos

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"walrelay/outbox"
	"walrelay/test/harness/logcheck"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// The guarantees of docs/concepts/guarantees.md.
const (
	delivered         = "delivered"
	noEarlyAck        = "no early ack"
	ordered           = "ordered"
	endsWithNewest    = "ends with the newest"
	boundedDuplicates = "bounded duplicates"
	faithful          = "faithful"
	progress          = "progress"
	boundedMemory     = "bounded memory"
	nothingDropped    = "nothing dropped"
	harmless          = "harmless"
)

// accurateStatus is the guarantee that the status page matches the table.
const accurateStatus = "truthful"

// ignoredRows is the warning of a relay that has counted an ignored row.
const ignoredRows = "new rows are ignored, because they are not pending"

// exactlyOnce is a value of -chaos.delivery.
const exactlyOnce = "exactly-once"

// memoryLimit is the limit of a process without RELAY_MEMORY_LIMIT.
const memoryLimit = 72 << 20

// finish stops the writers and the relays. If the run is healthy, it drains the backlog first.
func (w *world) finish(healthy bool) {
	if err := w.endWrites(); err != nil {
		w.t.Fatal(err)
	}

	w.log("the writers have stopped")
	if began := time.Now(); healthy && w.drained() {
		w.lag = time.Since(began)
		w.targetLeader()
		w.checkStatusPage()
	}
	w.checkRunning()

	w.peer.Stop(w.t)
	w.relay.Terminate(w.t)
	if code := w.relay.Code(w.t); code != 0 && healthy {
		w.violated(progress, "after SIGTERM the relay ended with exit code %d:\n%s", code, tail(w.relay.Log()))
	}
	if err := w.readToEnd(fixture.Within(w.t, fixture.Limit)); err != nil {
		w.t.Fatal(err)
	}
}

// drained waits until the relay has published, marked and confirmed everything.
func (w *world) drained() bool {
	ctx := fixture.Within(w.t, lagLimit)
	if !w.published(ctx, w.ledger.committed()) {
		return false
	}

	err := until(ctx, "every row is marked", func() (bool, string) {
		w.checkRunning()
		n := w.f.DB.Text(w.t, unmarked)
		return n == "0" || keeps(w.mode), n + " are not"
	})
	if err != nil {
		w.violated(progress, "%v\n%s", err, tail(w.relay.Log()))
		return false
	}
	return w.confirmed(ctx)
}

// checkResult holds the violations that no exception covers, and how often each exception applied.
type checkResult struct {
	oracle.Result
	lost, swapped, stale, confirmed []string
	excepted                        map[exception]int
	destroyed                       int // events that Kafka lost with a deleted topic
}

// check compares the committed events with the consumed records. Nothing may use the ledger meanwhile.
func (l *ledger) check() checkResult {
	type stream struct{ topic, key string }
	newest := map[stream]*event{}
	committed := make([]oracle.Committed, len(l.mu.order))
	for i, e := range l.mu.order {
		committed[i] = e.Committed
		if len(e.copies) > 0 {
			newest[stream{e.topic, e.Key}] = e
		}
	}

	v := checkResult{Result: oracle.Check(committed, l.mu.consumed), excepted: map[exception]int{}}
	add := func(violations *[]string, why exception, events ...*event) {
		if why != "" {
			v.excepted[why]++
			return
		}
		*violations = append(*violations, fmt.Sprint(events))
	}

	for _, c := range v.Lost {
		e := l.mu.events[c.EventID]
		if e.unreadAtDeletion && v.destroyed < l.mu.destroyed { // the guarantees depend on Kafka's durability
			v.destroyed++
		} else {
			add(&v.lost, "", e)
		}
	}

	for _, s := range v.Swapped {
		older := l.mu.events[s.Late.EventID]
		newer := l.mu.events[s.Before.EventID]
		if !inIDOrder(older, newer, newer.first()) {
			add(&v.swapped, "", older, newer)
		}
	}

	for _, c := range v.Stale {
		older := l.mu.events[c.EventID]
		newer := newest[stream{older.topic, older.Key}]
		if !inIDOrder(older, newer, newer.last()) {
			add(&v.stale, l.staleException(older, newer), older, newer)
		}
	}

	for _, d := range l.confirmedBefore() {
		add(&v.confirmed, l.confirmedException(d), d.event)
	}
	return v
}

// inIDOrder reports whether r, a record of newer, correctly precedes older because it was read from the table. Id order
// differs from commit order if writers do not lock the aggregate before they insert.
func inIDOrder(older, newer *event, r record) bool {
	return r.fromTable && newer.RowID != 0 && older.RowID > newer.RowID
}

// checkGuarantees records every violation in the finished run.
func (w *world) checkGuarantees() checkResult {
	for _, relay := range w.spawned { // the writers insert only pending rows
		logcheck.Absent(w.t, relay.Log(), ignoredRows)
	}

	l := w.ledger
	sessions := w.sessions()
	l.mu.Lock()
	for i, d := range l.mu.duplicates {
		l.mu.duplicates[i].tookTurns = tookTurns(sessions, d)
	}
	l.mu.Unlock()
	v := l.check()

	expectNone := func(guarantee, what string, violations []string) {
		if len(violations) > 0 {
			w.violated(guarantee, "%d %s: %s", len(violations), what, first(violations))
		}
	}
	expectNone(delivered, "committed events are not in Kafka", v.lost)
	expectNone(ordered, "events came after a newer one of their key", v.swapped)
	expectNone(endsWithNewest, "keys end on an older event", v.stale)
	expectNone(boundedDuplicates, "confirmed events were published again", v.confirmed)
	expectNone(boundedDuplicates, "duplicates exceed the bound", excessDuplicates(w.episodes, l.mu.duplicates))
	if n := len(v.Unexpected) + len(l.mu.unexpected); n > 0 {
		w.violated(delivered, "%d records are of no committed row: %s; %s", n, first(v.Unexpected), first(l.mu.unexpected))
	}
	if n := len(v.Rekeyed) + len(l.mu.mismatched); n > 0 {
		w.violated(faithful, "%d records differ from their rows: %s", n, first(l.mu.mismatched))
	}
	if w.delivery == exactlyOnce && v.Duplicates > 0 {
		w.violated(boundedDuplicates, "exactly once: %d duplicates: %s", v.Duplicates, first(l.mu.duplicates))
	}
	if w.peak > memoryLimit {
		w.violated(boundedMemory, "%d KiB were resident, more than %d", w.peak>>10, memoryLimit>>10)
	}
	w.compareTable()
	return v
}

// compareTable validates the ledger itself against the table, which retains published rows.
func (w *world) compareTable() {
	known := map[outbox.EventID]bool{}
	for _, e := range w.ledger.mu.order {
		if e.RowID != 0 { // a message has no row
			known[e.EventID] = true
		}
	}

	inTable := 0
	for _, row := range w.f.Rows(w.t) {
		if slices.Contains(w.poison, row.EventID.String()) {
			continue
		}
		inTable++
		if !known[row.EventID] {
			w.t.Errorf("the oracle is wrong: row %d %s is in the table and counts as not committed", row.RowID, row.EventID)
		}
	}
	if inTable != len(known) {
		w.t.Errorf("the oracle is wrong: %d rows are in the table and %d count as committed", inTable, len(known))
	}
}

func first[T any](all []T) string {
	var b strings.Builder
	for i, one := range all {
		if i == 5 {
			fmt.Fprintf(&b, "; and %d more", len(all)-i)
			break
		}
		if i > 0 {
			b.WriteString("; ")
		}
		fmt.Fprintf(&b, "%+v", one)
	}
	return b.String()
}

// report prints the summary and fails the test for each violated guarantee.
func (w *world) report(v checkResult, servers string) {
	l := w.ledger
	total := 0
	var faults []string
	for _, kind := range slices.Sorted(maps.Keys(w.faults)) {
		total += w.faults[kind]
		faults = append(faults, fmt.Sprintf("%s %d", kind, w.faults[kind]))
	}

	records := len(l.mu.consumed)
	fmt.Fprintf(w.out, "\nRELAY_MODE=%s, RELAY_DELIVERY=%s, seed %d: %s, %v\n", w.mode, w.delivery, w.seed, servers, time.Since(w.began).Round(time.Second))
	fmt.Fprintf(w.out, "  %d faults: %s\n", total, strings.Join(faults, ", "))
	fmt.Fprintf(w.out, "  %d events written, %d records on Kafka, %d relays started\n", len(l.mu.order), records, len(w.spawned))
	fmt.Fprintf(w.out, "  unknown outcomes: %d rows whose COMMIT was not answered were committed, %d were not\n", l.mu.unknown.committed, l.mu.unknown.not)
	fmt.Fprintf(w.out, "  %d unread records were deleted with their topic, %d poison rows were discarded\n", v.destroyed, len(w.poison))

	for _, why := range exceptions {
		fmt.Fprintf(w.out, "  exception %q (%s, %s): %d\n", why, w.mode, w.delivery, v.excepted[why])
	}

	notes := map[string]string{
		delivered:         fmt.Sprintf("lost %d", len(v.lost)),
		noEarlyAck:        fmt.Sprintf("the slot was compared with the table %d times", w.mu.samples),
		ordered:           fmt.Sprintf("%d out of order", len(v.swapped)),
		endsWithNewest:    fmt.Sprintf("%d stale keys", len(v.stale)),
		boundedDuplicates: fmt.Sprintf("%d duplicates", v.Duplicates),
		faithful:          fmt.Sprintf("%d records differ from their rows", len(v.Rekeyed)+len(l.mu.mismatched)),
		progress:          fmt.Sprintf("no lag %.1f s after the last write", w.lag.Seconds()),
		boundedMemory:     fmt.Sprintf("at most %.1f MiB resident", float64(w.peak)/(1<<20)),
		nothingDropped:    "each exit reported its cause and the fix",
		harmless:          "every server stopped when asked",
		accurateStatus:    "the status page matches the table",
	}
	if w.mode == polling {
		notes[noEarlyAck] = "there is no slot"
	}
	if keeps(w.mode) {
		notes[noEarlyAck] = "no row is marked, so only a loss would show it"
	}

	for _, guarantee := range []string{
		delivered, noEarlyAck, ordered, endsWithNewest, boundedDuplicates, faithful, progress, boundedMemory, nothingDropped, harmless, accurateStatus,
	} {
		state := "ok"
		for _, b := range w.mu.broken {
			if b.guarantee == guarantee {
				state = "BROKEN"
				w.t.Errorf("guarantee %q is violated: %s", guarantee, b.detail)
			}
		}
		fmt.Fprintf(w.out, "  %-20s %-6s %s\n", guarantee, state, notes[guarantee])
	}

	if w.t.Failed() {
		w.t.Logf("the same schedule again: go test ./test/chaos -v -timeout 1h -chaos.mode=%s -chaos.delivery=%s -chaos.seed=%d -chaos.for=%v",
			w.mode, w.delivery, w.seed, *duration)
	}
}
