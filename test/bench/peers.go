package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"walrelay/internal/localdev/child"
)

// peerIDs are the values of --peers.
var peerIDs = []string{
	"walrelay", "keep", "delete", "exactly-once", "polling", notifyPeer,
	"debezium", "debezium-tuned", debeziumLingerPeer, "worker", messagesPeer, debeziumMessagesPeer,
}

// phaseNames are the values of --phases.
var phaseNames = []string{"catch-up", "latency", largeEventsPhase, oldSnapshotPhase, uuidPhase, hotPhase, distantPhase, "idle-slot", "kill"}

// These figures are evaluated as well as printed.
const (
	catchUpFigure   = "catch-up until Kafka has the last record"
	completedFigure = "catch-up, including any published_at updates"
	peakFigure      = "catch-up peak RSS"
)

// peer is a program, with its settings, that publishes the outbox.
type peer struct {
	id, name  string
	version   string
	settings  string // non-default settings, for the report
	after     string // keep, mark or delete
	drainOnly bool   // measure only catch-up
	messages  bool   // the events are logical messages instead of rows
	launch    launch
	close     func() error // stops the peer's JVM; nil if it has none
}

// peerTrial takes measurements of a peer in an empty database and adds them to the result.
type peerTrial func(*database, context.Context, peer, *peerResult) error

// peerPhase is a trial that every peer takes in each of its rounds.
type peerPhase struct {
	name    string
	measure peerTrial
	rounds  int
	warmUp  bool
	drains  bool   // it measures catch-up
	prefix  string // of the names of its figures
	shape   shape

	deadline   time.Time     // if set, a further round is omitted if it would end later
	trialLimit time.Duration // if set, replaces the default timeout of a trial
}

// hasTimeFor reports whether to run a round, counted from 0, if it takes as long as the earlier ones did on average.
func (p peerPhase) hasTimeFor(round int, began, now time.Time) bool {
	return round == 0 || p.deadline.IsZero() || now.Sub(began)/time.Duration(round) <= p.deadline.Sub(now)
}

func (b *bench) speedPhases() []peerPhase {
	return []peerPhase{
		{name: "catch-up", measure: (*database).peerDrain, rounds: b.rounds, warmUp: true, drains: true},
		{name: "latency", measure: (*database).peerLatency, rounds: b.rounds, warmUp: true},
	}
}

// selectedPeers returns the peers that both ids and --peers list. With --versus, each walrelay is
// followed by the other binary with the same settings.
func (b *bench) selectedPeers(ctx context.Context, ids []string) ([]peer, error) {
	ids = slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return !slices.Contains(b.peerIDs, id) })
	version := b.relayVersion()
	all := []peer{
		{id: "walrelay", name: relayLabel, version: version, after: "mark"},
		{id: "keep", name: "walrelay, keep", version: version, settings: "RELAY_AFTER_PUBLISH=keep", after: "keep", drainOnly: true},
		{id: "delete", name: "walrelay, delete", version: version, settings: "RELAY_AFTER_PUBLISH=delete", after: "delete", drainOnly: true},
		{id: exactlyOnce, name: "walrelay, exactly-once", version: version, settings: "RELAY_DELIVERY=exactly-once", after: "mark",
			launch: launch{env: []string{"RELAY_DELIVERY=" + exactlyOnce}}},
		{id: polling, name: "walrelay, polling", version: version, settings: "RELAY_MODE=polling, no NOTIFY trigger", after: "mark",
			launch: launch{mode: polling}},
		{id: notifyPeer, name: "walrelay, polling with NOTIFY", version: version, settings: "RELAY_MODE=polling POLLING_NOTIFY=on", after: "mark",
			launch: launch{mode: polling, env: []string{"POLLING_NOTIFY=on"}}},
		{id: "worker", name: "polling worker", version: "test/worker", after: "mark",
			settings: fmt.Sprintf("batches of %d rows, %v sleep after an empty poll", workerBatch, workerPause),
			launch:   launch{self: []string{workerCommand}, mode: polling}},
		b.messageRelay(),
	}
	if slices.ContainsFunc(ids, func(id string) bool { return strings.HasPrefix(id, "debezium") }) {
		others, err := b.debeziums(ctx)
		if err != nil {
			return nil, err
		}
		all = append(all, others...)
	}

	var selected []peer
	for _, p := range all {
		if !slices.Contains(ids, p.id) {
			continue
		}

		selected = append(selected, p)
		if b.versus != "" && p.launch.self == nil && p.launch.other == nil {
			p.name = p.name + " (--versus)"
			p.version = b.versus
			p.launch.binary = b.versus
			selected = append(selected, p)
		}
	}
	return selected, nil
}

// relayVersion identifies the measured binary, which need not be that of the working tree.
func (b *bench) relayVersion() string { return cmp.Or(b.prebuilt, b.result.Commit) }

// peers compares the peers that publish rows.
func (b *bench) peers(ctx context.Context) error {
	all, err := b.selectedPeers(ctx, peerIDs)
	if err != nil {
		return err
	}

	phases := slices.Concat(b.speedPhases(), b.conditionPhases())
	all = slices.DeleteFunc(all, func(p peer) bool { return p.messages || p.id == debeziumLingerPeer })
	results, err := b.race(ctx, all, b.selectedPhases(append(phases,
		peerPhase{name: "idle-slot", measure: (*database).peerIdle, rounds: 1},
		peerPhase{name: "kill", measure: (*database).peerKill, rounds: b.rounds}, // last, because it discards the warm JVM
	)))
	b.result.Peers = append(b.result.Peers, results...)
	return err
}

func (b *bench) selectedPhases(all []peerPhase) []peerPhase {
	return slices.DeleteFunc(all, func(p peerPhase) bool { return !slices.Contains(b.phases, p.name) })
}

// race is alternate for peers that are not needed afterwards.
func (b *bench) race(ctx context.Context, all []peer, phases []peerPhase) ([]peerResult, error) {
	results, err := b.alternate(ctx, all, phases)
	return results, errors.Join(err, closePeers(all))
}

func closePeers(all []peer) (err error) {
	for _, p := range all {
		if p.close != nil {
			err = errors.Join(err, p.close())
		}
	}
	return err
}

// alternate measures each peer on the same servers and data, reversing their order in every round. A peer
// that fails is skipped from then on. It returns a result per peer.
func (b *bench) alternate(ctx context.Context, all []peer, phases []peerPhase) ([]peerResult, error) {
	errs := make([]error, len(all))
	run := func(i int, phase peerPhase, r *peerResult) {
		if errs[i] != nil {
			return
		}

		ctx, cancel := context.WithTimeout(ctx, cmp.Or(phase.trialLimit, drainLimit+5*b.duration))
		defer cancel()
		b.trials++
		phase.shape.notify = all[i].id == notifyPeer
		phase.shape.hot = phase.shape.hot && all[i].id != "worker" // it needs the index of pending rows
		d, err := b.databaseOf(ctx, fmt.Sprint("peer_", b.trials), phase.shape)
		if err == nil {
			d.messages = all[i].messages
			r.prefix = phase.prefix
			err = errors.Join(phase.measure(d, ctx, all[i], r), d.close())
		}
		if err != nil {
			errs[i] = fmt.Errorf("%s: %w", all[i].name, err)
			b.logf("%v", errs[i])
		}
	}

	var results []peerResult
	for _, p := range all {
		results = append(results, peerResult{ID: p.id, Name: p.name, Version: p.version, Settings: p.settings})
	}

	for _, phase := range phases {
		for i, p := range all {
			// The first peer warms up the broker; JVM peers warm up themselves.
			if phase.warmUp && (i == 0 || p.close != nil) {
				b.logf("%s, warm-up", phase.name)
				run(i, phase, &peerResult{})
			}
		}

		began := time.Now()
		for round := range phase.rounds {
			if !phase.hasTimeFor(round, began, time.Now()) {
				b.logf("%s: no time is left for round %d", phase.name, round+1)
				break
			}

			b.logf("%s, round %d", phase.name, round+1)
			for i := range all {
				if round%2 == 1 {
					i = len(all) - 1 - i
				}
				if !all[i].drainOnly || phase.drains {
					run(i, phase, &results[i])
				}
			}
		}
	}
	return results, errors.Join(errs...)
}

// peerLaunch returns the launch settings of a peer and creates its slot, unless it polls.
func (d *database) peerLaunch(ctx context.Context, p peer) (l launch, err error) {
	l = p.launch
	l.url = d.url()
	if d.proxy != nil {
		l.url, err = d.urlThrough(d.proxy)
		if err != nil {
			return l, err
		}
	}
	if d.shape.uuid && p.id == "worker" {
		l.self = []string{workerCommand, uuidPhase}
	}

	l.slot = d.slot("slot")
	l.after = p.after
	if l.mode == polling {
		return l, nil
	}
	return l, d.slots(ctx, "slot")
}

// startPeer starts a peer and, unless it polls, waits until its slot is active.
func (d *database) startPeer(ctx context.Context, p peer) (*process, launch, error) {
	l, err := d.peerLaunch(ctx, p)
	if err != nil {
		return nil, l, err
	}

	proc, err := d.start(ctx, l)
	if err != nil {
		return proc, l, err
	}
	if l.mode == polling {
		return proc, l, nil
	}
	if err := d.awaitRelay(ctx, l, proc); err != nil {
		return nil, l, errors.Join(err, proc.Kill())
	}
	return proc, l, nil
}

// stopPeer stops a peer and deletes its topic.
func (d *database) stopPeer(proc *process) error {
	defer d.deleteTopics(proc.topic)
	if err := proc.stop(); err != nil {
		return err
	}
	// A connector stops asynchronously.
	return d.until(context.Background(), proc, "the slot is released",
		"SELECT NOT EXISTS (SELECT FROM pg_replication_slots WHERE active AND database = current_database())")
}

func (d *database) peerDrain(ctx context.Context, p peer, r *peerResult) error {
	return d.drainBacklog(ctx, p, d.rows, d.transactionRows, r)
}

// drainBacklog measures catch-up. Both rates cover the whole backlog and start at the first record in
// Kafka, so they exclude startup and include any updates that a peer defers.
func (d *database) drainBacklog(ctx context.Context, p peer, events, perTransaction int, r *peerResult) (err error) {
	l, err := d.peerLaunch(ctx, p)
	if err != nil {
		return err
	}
	if err := d.fill(ctx, events, perTransaction, overrides{}); err != nil {
		return err
	}

	before, err := d.cost(ctx)
	if err != nil {
		return err
	}

	proc, err := d.start(ctx, l)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.stopPeer(proc)) }()

	s, err := d.follow(ctx, proc, int64(events))
	if err != nil {
		return err
	}
	if s.first.rows >= int64(events) {
		return errors.New("the backlog is too small to time: increase --rows")
	}

	s.last.rows = int64(events)
	f := drainResult{What: p.name, Socket: d.socket}
	if p.id != exactlyOnce { // end offsets include uncommitted records and transaction markers
		f.Rate = s.rate(s.last)
		r.record("process start to last record", s.last.at.Sub(proc.started).Seconds(), "s")
		r.record(catchUpFigure, f.Rate, "rows/s")
	}
	if p.after != "keep" {
		s.last.at, err = d.awaitAllMarked(ctx, events)
		if err != nil {
			return err
		}
		f.Settled = s.rate(s.last)
	}

	r.record(completedFigure, s.rate(s.last), "rows/s")
	s.last.cpu, err = child.CPU(proc.Pid())
	if err != nil {
		return err
	}

	f.Peak, err = child.Peak(proc.Pid())
	if err != nil {
		return err
	}

	// Decoding the peer's own updates is part of its cost.
	if err := d.awaitWalsender(ctx, proc, l.slot); err != nil {
		return err
	}

	after, err := d.cost(ctx)
	if err != nil {
		return err
	}

	serverCPU, _ := after.perEvent(before, events)
	f.CPU = s.cpu()
	r.record("catch-up CPU", f.CPU, "µs/event")
	r.record("catch-up PostgreSQL CPU", serverCPU, "µs/event")
	r.record(peakFigure, mib(f.Peak), "MiB")
	d.logDrain(f)
	return d.recordStoredBytes(ctx, proc.topic, events, r)
}

// awaitAllMarked returns the time at which no row of the backlog was pending any more. It polls the
// last row first, which is cheap, and then checks the rest, since updates may run in parallel.
func (d *database) awaitAllMarked(ctx context.Context, rows int) (at time.Time, err error) {
	_, err = d.settled(ctx, fmt.Sprint(rows), "mark")
	for pending := true; pending && err == nil; {
		at = time.Now()
		err = d.conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM outbox WHERE published_at IS NULL)").Scan(&pending)
	}
	return at, err
}

// peerLatency measures commit-to-consumer latency and PostgreSQL's cost at each of --rates.
func (d *database) peerLatency(ctx context.Context, p peer, r *peerResult) (err error) {
	proc, _, err := d.startPeer(ctx, p)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.stopPeer(proc)) }()
	return d.latencyAtRates(ctx, p, proc, d.rates, r)
}

func (d *database) latencyAtRates(ctx context.Context, p peer, proc *process, rates []int, r *peerResult) error {
	for _, rate := range rates {
		l, err := d.measureLatency(ctx, proc, rate, 1)
		if err != nil {
			return err
		}

		d.logf("%s, %d commits/s: p50 %.2f p99 %.2f ms, PostgreSQL %.0f µs CPU/event", p.name, rate, l.Relay.P50, l.Relay.P99, l.ServerCPU)
		at := fmt.Sprintf(" at %d commits/s", rate)
		r.record("p50"+at, l.Relay.P50, "ms")
		r.record("p99"+at, l.Relay.P99, "ms")
		r.record("direct p50"+at, l.Baseline.P50, "ms")
		r.record("direct p99"+at, l.Baseline.P99, "ms")
		r.record("CPU"+at, l.CPU, "µs/event")
		r.record("PostgreSQL CPU"+at, l.ServerCPU, "µs/event")
		r.record("WAL"+at, l.WAL, "bytes/event")
		r.record("achieved rate"+at, l.Achieved, "")
		if l.MachineCPU > 0 {
			r.record("machine CPU"+at, l.MachineCPU, "%")
		}
	}
	return nil
}
