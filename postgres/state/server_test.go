package state_test

import (
	"errors"
	"os"
	"testing"

	"github.com/caarlos0/env/v11"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/migrations"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/postgres/tablecheck"
	"walrelay/test/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Run(m)) }

const slotName = "walrelay"

// rig is the state of an outbox with one pending row, whose last leader has streamed.
type rig struct {
	Outbox *table.Outbox
	db     *harness.Database
	conn   *pgx.Conn
	info   table.Info
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newRig returns the view of a relay with RELAY_AFTER_PUBLISH=after, whose predecessor ran with last.
func newRig(t *testing.T, last, after checkpoint.AfterPublish) *rig {
	t.Helper()
	r := &rig{db: harness.Postgres(t).Database(t)}
	ctx := t.Context()
	cfg, err := env.ParseAs[outbox.Config]()
	must(t, err)
	o, err := table.NewOutbox(r.db.URL(), cfg, after, nil)
	must(t, err)
	o.Names = slot.NewNames(slotName, slotName)
	_, err = migrations.Up(ctx, r.db.Connect(t), migrations.Options{Table: o.Table, Columns: cfg.Columns, Publication: slotName})
	must(t, err)
	r.db.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '1', 'created', '{}')")
	r.conn, err = postgres.Connect(ctx, o.Database, 0)
	must(t, err)
	t.Cleanup(func() { postgres.Close(r.conn.PgConn()) })

	r.info, err = tablecheck.Inspect(ctx, r.conn, &o)
	must(t, err)
	r.Outbox = &o
	must(t, state.PhaseOf(r.Outbox).Write(ctx, r.conn.PgConn(), r.info, state.State{Phase: state.Streaming}))
	must(t, state.SettingsOf(r.Outbox).Write(ctx, r.conn, r.info, state.Settings{AfterPublish: string(last)}))
	return r
}

func TestCheckSettingsAfterKeep(t *testing.T) {
	for name, c := range map[string]struct {
		after                       checkpoint.AfterPublish
		polls, gap, listed, refused bool
	}{
		"mark":     {after: checkpoint.Mark},
		"delete":   {after: checkpoint.Delete, refused: true},
		"polling":  {after: checkpoint.Mark, polls: true, refused: true},
		"gap":      {after: checkpoint.Mark, gap: true, refused: true},
		"snapshot": {after: checkpoint.Mark, listed: true, refused: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newRig(t, checkpoint.Keep, c.after)
			ctx := t.Context()
			if c.gap {
				must(t, state.GapOf(r.Outbox).Write(ctx, r.conn, r.info, state.Gap{Cause: state.CauseSlotGone, WALOnly: true}))
			}
			if c.listed {
				list, err := state.SnapshotOf(r.Outbox).NewList(ctx, r.conn, r.info)
				must(t, err)
				must(t, list.Add(ctx, func(yield func(string) error) error { return yield("1") }))
			}

			leavesKeep, err := state.Successor{Outbox: r.Outbox, Streams: !c.polls}.Check(ctx, r.conn, r.info)
			if errors.As(err, new(*postgres.FatalError)) != c.refused || leavesKeep == c.refused {
				t.Errorf("Check = %v, %v; want a refusal: %v", leavesKeep, err, c.refused)
			}
		})
	}
}

// The successor of a former leader may run with keep, and publish rows that nobody marks.
func TestOnlyTheLeaderLeavesKeep(t *testing.T) {
	t.Parallel()
	r := newRig(t, checkpoint.Keep, checkpoint.Mark)
	ctx := t.Context()
	walsender := r.db.Connect(t)
	for _, leads := range []bool{false, true} {
		if leads {
			_, err := walsender.Exec(ctx, "SELECT pg_advisory_lock(1)")
			must(t, err)
		}

		left := state.SettingsOf(r.Outbox).LeaveKeep(ctx, r.conn, r.info, int32(walsender.PgConn().PID()))
		stored, err := state.SettingsOf(r.Outbox).Read(ctx, r.conn, r.info)
		must(t, err)
		if (left == nil) != leads || stored.Keeps() == leads {
			t.Errorf("with the lock=%v, LeaveKeep returned %v and stored %q", leads, left, stored.AfterPublish)
		}
	}
}

// The stored OID and system identifier differ from the server's after a dump was restored in another cluster.
func TestMovedStateStaysIfOnlyTheWALHadEvents(t *testing.T) {
	for name, c := range map[string]struct {
		after     checkpoint.AfterPublish
		deletedAt int64
		reset     bool
	}{
		"mark":    {after: checkpoint.Mark, reset: true},
		"keep":    {after: checkpoint.Keep},
		"deletes": {after: checkpoint.Mark, deletedAt: 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newRig(t, c.after, c.after)
			_, err := state.SlotOf(r.Outbox).Write(t.Context(), r.conn, r.info, state.SlotRecord{Slot: slotName, Confirmed: 1, DeletedAt: c.deletedAt})
			must(t, err)
			r.db.Exec(t, "UPDATE walrelay_state SET table_oid = 1, system_id = 1")
			if reset, err := state.For(r.Outbox).QueueResetIfCopied(t.Context(), postgres.NewBatch(r.conn), r.info)(); err != nil || reset != c.reset {
				t.Errorf("QueueResetIfCopied = %v, %v; want %v", reset, err, c.reset)
			}
		})
	}
}

// The relay of another shard may have left keep, and mark its own rows.
func TestMarksInAnotherShardAreNoConsent(t *testing.T) {
	t.Parallel()
	r := newRig(t, checkpoint.Keep, checkpoint.Keep)
	r.info.Definition.Filter = "aggregate_id::int % 2 = 1"
	r.db.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '2', 'created', '{}')")

	for _, key := range []string{"2", "1"} {
		r.db.Exec(t, "UPDATE outbox SET published_at = now() WHERE aggregate_id = '"+key+"'")
		if marked, err := state.MarkedByHand(t.Context(), r.conn, r.Outbox, r.info); err != nil || marked != (key == "1") {
			t.Errorf("after marking key %s, MarkedByHand = %v, %v", key, marked, err)
		}
	}
}

// A release leaves the fields that it does not know in place, so they may describe an earlier leader.
func TestRoutingOfAnEarlierLeaderIsIgnored(t *testing.T) {
	r := newRig(t, checkpoint.Mark, checkpoint.Mark)
	for owner, want := range map[string]string{"last": "blue", "earlier": ""} {
		r.db.Exec(t, `UPDATE walrelay_state SET snapshot = snapshot::jsonb || '{"poller": "last", "routing": {"cluster": "blue"}, "routing_of": "`+owner+`"}'
WHERE snapshot LIKE '%after_publish%'`)
		stored, err := state.SettingsOf(r.Outbox).Read(t.Context(), r.conn, r.info)
		must(t, err)
		if stored.Routing.Cluster != want {
			t.Errorf("the cluster that the %s leader has stored is read as %q, want %q", owner, stored.Routing.Cluster, want)
		}
	}
}
