package events

import (
	"context"
	"strings"
	"sync/atomic"
	"time"

	"walrelay/test/integration/fixture"
)

// change makes each kind of change in turn. One installation takes them all, because every further
// disturbance would add an installation for each choice of the largest other dimension.
func (in *installation) change() {
	previous := fixture.Release(in.t, fixture.LatestRelease)
	in.underLoad(func() {
		in.relay.Stop(in.t)
		in.startProgram(previous)
	})

	in.underLoad(func() {
		in.relay.Stop(in.t)
		in.start()
	})
	in.alterTable()
	in.underLoad(in.rollOutOtherSettings)
}

// alterTable rewrites the table and adds a column, which becomes a header of every event that is not yet published.
func (in *installation) alterTable() {
	in.urgentFrom = len(in.events) + 1
	in.rowsOnly = true                     // a message cannot have the field before the column exists
	if in.choice[afterPublish] == "keep" { // it cannot pause a topic
		in.relay.Stop(in.t)
	}

	in.underLoad(func() {
		in.f.DB.Exec(in.t, "ALTER TABLE "+in.table+" ALTER event_type TYPE varchar(100); ALTER TABLE "+in.table+" ADD urgent boolean NOT NULL DEFAULT true")
		if in.relay.Running() {
			in.relay.Stop(in.t)
		}
		in.f.Setenv("ROUTER_HEADERS", strings.TrimPrefix(in.settings["ROUTER_HEADERS"]+",urgent", ","))
		in.command(0, "migrate", "up")
		in.start()
	})
	in.rowsOnly = false
}

// rollOutOtherSettings replaces the leader with a replica that has the other delivery guarantee, and that polls if it can.
func (in *installation) rollOutOtherSettings() {
	in.f.Setenv("RELAY_DELIVERY", map[string]string{"at-least-once": "exactly-once", "exactly-once": "at-least-once"}[in.choice[delivery]])
	if in.settings["RELAY_AFTER_PUBLISH"] != "keep" {
		in.f.Setenv("RELAY_MODE", "polling")
	}
	replica := in.f.Binary(in.t).Ready(in.t)
	in.relay.Stop(in.t)
	in.relay = replica
}

// underLoad calls change while the application writes and, if the installation has a dead-letter table,
// while rows of the paused topic wait there. It returns once all events are published.
func (in *installation) underLoad(change func()) {
	pauses := in.choice[afterPublish] != "keep"
	if pauses {
		in.command(0, "pause", "--topic", in.topic)
	}

	committed, stop := in.startLoad()
	defer stop()
	progress := func() {
		before := committed.Load()
		fixture.Await(in.t, "the application writes", func() bool { return committed.Load() > before+1 })
		if pauses {
			stored := in.f.DB.Text(in.t, "SELECT coalesce(max(letter), 0) FROM "+in.table+"_dead_letter")
			in.awaitSQL("t", "SELECT EXISTS (SELECT FROM "+in.table+"_dead_letter WHERE letter_done_at IS NULL AND letter > "+stored+")")
		}
	}

	progress()
	change()
	progress()
	if pauses {
		in.command(0, "resume", "--topic", in.topic)
	}
	stop()
	in.awaitDelivery()
}

// startLoad commits transactions in the background. Until stop returns, nothing else may use in.events.
// The pauses grow, because a slow machine would otherwise have the most events to release and consume.
func (in *installation) startLoad() (committed *atomic.Int64, stop func()) {
	conn := in.f.DB.Connect(in.t)
	done := make(chan struct{})
	ctx, cancel := context.WithCancel(in.t.Context())
	committed = new(atomic.Int64)
	go func() {
		defer close(done)
		for pause := 100 * time.Millisecond; ctx.Err() == nil; pause += pause / 10 {
			if _, err := conn.Exec(in.t.Context(), in.transaction("a", "b", "c")); err != nil {
				in.t.Errorf("the application cannot write: %v", err)
				return
			}
			committed.Add(1)
			select {
			case <-ctx.Done():
			case <-time.After(pause):
			}
		}
	}()

	return committed, func() {
		cancel()
		<-done
	}
}
