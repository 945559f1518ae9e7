package replication

import (
	"slices"
	"testing"
	"time"

	"github.com/jackc/pglogrepl"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/postgres/state"
)

func TestPlanResume(t *testing.T) {
	type lsn = pglogrepl.LSN
	at := func(n lsn) outbox.Position { return outbox.Position{LSN: n} }
	running := time.Unix(2000, 0)
	earlier := time.Unix(1000, 0)
	a := checkpoint.Pending{Row: checkpoint.Row{RowID: 7}}
	b := checkpoint.Pending{Row: checkpoint.Row{RowID: 8}}
	stored := func(process state.Process, settled, published lsn) *state.Progress {
		return &state.Progress{Process: process, Settled: at(settled), Published: at(published)}
	}

	// Both the previous session and the checkpoint record list the published rows a and b from LSN
	// 200 on, and list a twice.
	previous := func(started time.Time, published lsn) *previousSession {
		return &previousSession{serverStarted: started, settled: at(300), published: at(published),
			acked: func(from outbox.Position) (outbox.Position, []checkpoint.Pending) {
				return later(from, at(200)), []checkpoint.Pending{a, b, a}
			}}
	}

	superseded := previous(running, 400)
	superseded.superseded = true
	replaying := previous(earlier, 400)
	replaying.resumed = at(250)
	type change = func(*checkpoint.Record)

	record := func(changes ...change) *checkpoint.Record {
		r := &checkpoint.Record{Timeline: 1, Source: 5, Position: checkpoint.Point{End: 200}, Ahead: []checkpoint.Pending{a, b, a}}
		for _, change := range changes {
			change(r)
		}
		return r
	}
	stamped := func(started time.Time) change { return func(r *checkpoint.Record) { r.Server = serverStamp(started) } }

	for _, c := range []struct {
		name               string
		in                 resumeInput
		settled, published lsn
		skips              bool
	}{
		{"first start", resumeInput{}, 100, 0, false},
		{"stored progress after the slot", resumeInput{stored: stored("other", 200, 250)}, 200, 250, false},
		{"slot after the stored progress", resumeInput{stored: stored("other", 50, 0)}, 100, 0, false},
		{"dead letter after the stored progress", resumeInput{stored: stored("other", 200, 250), deadLetter: at(280)}, 200, 280, false},
		{"dead letter of another stream", resumeInput{stored: stored("", 0, 0), deadLetter: at(280)}, 100, 0, false},
		{"slot record of another stream", resumeInput{stored: stored("", 0, 0), recorded: 150}, 150, 0, false},
		{"dead letter of another publication",
			resumeInput{stored: stored("", 0, 0), recorded: 150, deadLetter: outbox.Position{LSN: 280, Ordinal: 3}}, 150, 280, false},
		{"dead letter without state", resumeInput{deadLetter: at(280), recorded: 200}, 100, 200, false},
		{"dead letter without state, before a note", resumeInput{deadLetter: at(280), recorded: 900}, 100, 280, false},
		{"dead letter past the WAL", resumeInput{stored: stored("other", 200, 0), deadLetter: at(1001)}, 200, 0, false},

		{"reconnect", resumeInput{stored: stored("self", 200, 0), previous: previous(running, 400)}, 300, 400, true},
		{"reconnect without state", resumeInput{previous: previous(running, 400)}, 300, 400, true},
		{"another leader in between", resumeInput{stored: stored("other", 200, 0), previous: superseded}, 200, 0, false},
		{"server restart", resumeInput{stored: stored("self", 200, 0), previous: previous(earlier, 400)}, 200, 0, true},
		{"restore to before the list", resumeInput{stored: stored("self", 150, 0), previous: previous(earlier, 400)}, 150, 0, false},
		{"server restart after a replay", resumeInput{stored: stored("self", 200, 250), previous: replaying}, 200, 250, true},
		{"failover to before a replay", resumeInput{stored: stored("self", 200, 0), previous: replaying}, 200, 0, false},
		{"server restart without state", resumeInput{previous: previous(earlier, 400)}, 100, 0, false},
		{"snapshot of a running server", resumeInput{stored: stored("self", 150, 0), previous: previous(running, 1001)}, 150, 0, false},

		{"exactly-once", resumeInput{stored: stored("other", 200, 0), record: record()}, 200, 0, true},
		{"exactly-once, reconnect", resumeInput{stored: stored("self", 200, 0), previous: previous(running, 400), record: record()}, 300, 0, true},
		{"exactly-once, restore", resumeInput{stored: stored("other", 150, 0), record: record()}, 150, 0, false},
		{"exactly-once, state just created", resumeInput{stored: stored("", 0, 0), record: record(stamped(running))}, 100, 200, true},
		{"exactly-once, record of the first release",
			resumeInput{stored: stored("", 0, 0), record: record(func(r *checkpoint.Record) { r.Position.XID = 9 })}, 100, 200, true},
		{"exactly-once without state", resumeInput{previous: previous(running, 400), record: record(stamped(running))}, 100, 200, true},
		{"exactly-once without state, restart or restore", resumeInput{record: record(stamped(earlier))}, 100, 0, false},
		{"exactly-once without state, restart with a note", resumeInput{record: record(stamped(earlier)), recorded: 200}, 200, 0, true},
		{"exactly-once without state, restore with a note", resumeInput{record: record(stamped(earlier)), recorded: 150}, 150, 0, false},
		{"exactly-once without state, forged note", resumeInput{record: record(stamped(earlier)), recorded: 900}, 201, 0, true},
		{"exactly-once without state, other timeline", resumeInput{record: record(stamped(running), func(r *checkpoint.Record) { r.Timeline = 2 })}, 100, 0, false},
		{"exactly-once without state, past the WAL",
			resumeInput{record: record(stamped(running), func(r *checkpoint.Record) { r.SetPosition(at(1001)) })}, 100, 0, false},
		{"exactly-once without state, other publication", resumeInput{record: record(stamped(running), func(r *checkpoint.Record) {
			r.SetPosition(outbox.Position{LSN: 200, Ordinal: 3})
			r.Source++
		})}, 100, 0, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			c.in.server = serverIdentity{started: running, timeline: 1, walEnd: 1000, source: 5}
			c.in.confirmed = 100
			var skip []checkpoint.Pending
			if c.skips {
				skip = []checkpoint.Pending{a, b}
			}

			got := planResume(c.in)
			if got.settled != at(c.settled) || got.published != at(c.published) || !slices.Equal(got.skip, skip) {
				t.Errorf("settled %d, published %d, skip %v; want %d, %d, %v", got.settled.LSN, got.published.LSN, got.skip, c.settled, c.published, skip)
			}
		})
	}
}
