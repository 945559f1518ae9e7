package state_test

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/jackc/pglogrepl"

	"walrelay/checkpoint"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/test/storetest"
)

// These tests cover the stored state by which a stream skips rows, or publishes them from the table.

func TestWhoseStateIsRead(t *testing.T) {
	r := newStateRig(t)
	own := state.State{Phase: state.Streaming, Snapshot: "1:1:", Until: 1}
	replaced := state.State{Phase: state.Streaming, Moved: true, Replaced: true}
	for change, want := range map[string]state.State{
		"updated_at = now()":              own,
		"shard = 7":                       {},
		"table_oid = 1":                   replaced,
		"system_id = 1":                   {Phase: state.Streaming, Moved: true, Moves: 1},
		"outbox = 'renamed'":              replaced,
		"outbox = 'other', table_oid = 1": {},
		"outbox = 'other', system_id = 1": {},
		"outbox = 'outbox/1of2'":          {},
	} {
		r.Exec(t, "TRUNCATE walrelay_state")
		must(t, state.PhaseOf(r.Outbox).Write(t.Context(), r.Conn.PgConn(), r.Info, own))
		r.Exec(t, "UPDATE walrelay_state SET "+change)
		if got, err := state.PhaseOf(r.Outbox).Read(t.Context(), r.Conn, r.Info); err != nil || got != want {
			t.Errorf("with %s, the state is %+v, %v; want %+v", change, got, err, want)
		}
	}

	// A row under the table's name takes precedence over one under its former name, unless only a pause has created it.
	for _, phase := range []state.Phase{state.Polling, state.Unknown} {
		r.Exec(t, "TRUNCATE walrelay_state")
		must(t, state.PhaseOf(r.Outbox).Write(t.Context(), r.Conn.PgConn(), r.Info, own))
		r.Exec(t, "UPDATE walrelay_state SET outbox = 'former'")
		must(t, state.PhaseOf(r.Outbox).Write(t.Context(), r.Conn.PgConn(), r.Info, state.State{Phase: phase}))
		if got, err := state.PhaseOf(r.Outbox).Read(t.Context(), r.Conn, r.Info); err != nil || got.Phase != cmp.Or(phase, own.Phase) {
			t.Errorf("with the phase %q under the present name, the state is %+v, %v", phase, got, err)
		}
	}

	other := r.Replaced()
	_, err := state.PhaseOf(other).Read(t.Context(), r.Conn, r.Info)
	storetest.ExpectGuard(t, "Read", err)
	storetest.ExpectGuard(t, "Write", state.PhaseOf(other).Write(t.Context(), r.Conn.PgConn(), r.Info, own))
}

func TestPolledRows(t *testing.T) {
	r := newStateRig(t)
	ctx := t.Context()
	add := func(first, count int64, delivered pglogrepl.LSN) {
		t.Helper()
		var rows []checkpoint.Row
		for id := first; id < first+count; id++ {
			rows = append(rows, checkpoint.Row{RowID: id})
		}
		if added, err := state.PolledOf(r.Outbox).Add(ctx, r.Conn, r.Info.TableOID, rows, delivered); err != nil || !added {
			t.Fatalf("Add = %t, %v", added, err)
		}
	}
	listed := func(id int64, from pglogrepl.LSN) bool {
		t.Helper()
		set, err := state.PolledOf(r.Outbox).Read(ctx, r.Conn, from)
		must(t, err)
		return set.Contains(checkpoint.Row{RowID: id})
	}

	// A full batch fills a row of walrelay_state. The first batch's row gets the LSN 0/10.
	const full = 1000
	for _, c := range []struct {
		rows      int64
		change    string
		delivered pglogrepl.LSN
		listed    bool
		stored    string // the number of rows in walrelay_state after the second batch
	}{
		{rows: 1, delivered: 0xF, listed: true, stored: "1"},
		{rows: full, delivered: 0xF, listed: true, stored: "2"},
		{rows: full, delivered: 0x10, stored: "1"},
		{rows: full, change: ", system_id = 1", stored: "1"},
		{rows: 1, change: ", outbox = 'other', shard = 82175", stored: "2"},
		{rows: 1, change: ", shard = 7", stored: "2"},
		{rows: 1, change: ", shard = 82176", stored: "2"},
	} {
		r.Exec(t, "TRUNCATE walrelay_state")
		add(1, c.rows, 0)
		r.Exec(t, "UPDATE walrelay_state SET until_lsn = '0/10'"+c.change)
		before := listed(1, c.delivered)
		add(-1, 1, c.delivered)
		if before != c.listed || listed(1, 0) != c.listed || !listed(-1, 0) {
			t.Errorf("%+v: the first batch is listed: %t, and later %t; the second: %t", c, before, listed(1, 0), listed(-1, 0))
		}
		r.Expect(t, "SELECT count(*) FROM walrelay_state", c.stored)
		r.Expect(t, "SELECT count(*) FROM walrelay_state WHERE outbox = 'outbox' AND shard = 81920", "1")
	}

	t.Run("locked and full", func(t *testing.T) {
		r.Exec(t, "TRUNCATE walrelay_state")
		add(1, 1, 0)
		r.Exec(t, "UPDATE walrelay_state SET shard = 82175")
		defer r.Lock(t, "walrelay_state", "true")()
		if added, err := state.PolledOf(r.Outbox).Add(ctx, r.Conn, r.Info.TableOID, []checkpoint.Row{{RowID: 2}}, 0); err != nil || added {
			t.Errorf("Add = %t, %v", added, err)
		}
	})

	_, err := state.PolledOf(r.Replaced()).Add(ctx, r.Conn, r.Info.TableOID, []checkpoint.Row{{RowID: 1}}, 0)
	storetest.ExpectGuard(t, "Add", err)
	r.ExpectGuardOf(t, "polled-read", func(o *table.Outbox) error {
		_, err := state.PolledOf(o).Read(ctx, r.Conn, 0)
		return err
	})
}

func TestRowsOfTheInitialSnapshot(t *testing.T) {
	r := newStateRig(t)
	ctx := t.Context()
	r.Exec(t, `INSERT INTO outbox (event_id, aggregate_type, aggregate_id, event_type, published_at)
		SELECT lpad(n::text, 32, '0')::uuid, '', '', '', CASE n WHEN 5 THEN now() END FROM generate_series(1, 5) n`)
	must(t, state.SnapshotOf(r.Outbox).Request(ctx, r.Conn, r.Info, slotName))
	_, err := state.SnapshotOf(r.Outbox).Take(ctx, r.Conn.PgConn(), r.Info)
	must(t, err)
	r.Exec(t, `INSERT INTO walrelay_state (outbox, shard, table_oid, system_id, snapshot)
		VALUES ('other', 131073, 1, 1, '{1,2,3}'), ('outbox', 131074, 1, 1, '{1,7}'), ('outbox', 131075, 1, 1, '{8}')`)

	next := func(want string) *state.SnapshotChunk {
		t.Helper()
		chunk, err := state.SnapshotOf(r.Outbox).NextChunk(ctx, r.Conn, r.Info)
		if err != nil || chunk == nil || chunk.IDs != want {
			t.Fatalf("the next chunk is %+v, %v; want %s", chunk, err, want)
		}
		return chunk
	}
	row := func(id, event int) checkpoint.Pending {
		return checkpoint.Pending{Row: checkpoint.Row{Text: fmt.Sprintf("%d\x00%032d", id, event)}}
	}

	expectUnfinished := func(want bool) {
		t.Helper()
		if record, _, err := state.SlotOf(r.Outbox).Read(ctx, r.Conn); err != nil || record.UnfinishedSnapshot != want {
			t.Errorf("the snapshot is unfinished: %t, %v; want %t", record.UnfinishedSnapshot, err, want)
		}
	}

	expectUnfinished(true)
	r.ExpectGuardOf(t, "snapshot-progress", func(o *table.Outbox) error {
		chunk, err := state.SnapshotOf(o).NextChunk(ctx, r.Conn, r.Info)
		must(t, err)
		return chunk.Clear(ctx, r.Conn)
	})

	chunk := next("{1,2,3,4}")
	must(t, chunk.Remove(ctx, r.Conn, []checkpoint.Pending{row(1, 1)}))
	must(t, chunk.RemoveInherited(ctx, r.Conn, r.Info, []checkpoint.Pending{row(2, 2), row(3, 4)}))
	r.Expect(t, "SELECT unnest(snapshot::int[]) FROM walrelay_state WHERE outbox = 'outbox' AND shard = 131073 ORDER BY 1", "3 4")
	must(t, chunk.Clear(ctx, r.Conn))
	next("{1,7}")

	storetest.ExpectGuard(t, "Cancel", state.SnapshotOf(r.Replaced()).Cancel(ctx, r.Conn))
	must(t, state.SnapshotOf(r.Outbox).Cancel(ctx, r.Conn))
	expectUnfinished(false)
	r.Expect(t, "SELECT snapshot FROM walrelay_state WHERE shard >= 131072 ORDER BY shard", slotName+" {1,2,3}")
	if chunk, err := state.SnapshotOf(r.Outbox).NextChunk(ctx, r.Conn, r.Info); err != nil || chunk != nil {
		t.Errorf("after the cancellation, the next chunk is %+v, %v", chunk, err)
	}
}

func TestHorizonSelectsNewerRows(t *testing.T) {
	r := newStateRig(t)
	for range 3 {
		r.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type) VALUES ('', '', '')")
	}

	second, err := strconv.ParseUint(strings.Fields(r.List(t, "SELECT xmin FROM outbox ORDER BY id"))[1], 10, 64)
	must(t, err)
	r.Expect(t, "/* walrelay:horizon */ SELECT id FROM outbox o WHERE "+state.Horizon{XID: second}.NewerSQL("o")+" ORDER BY id", "2 3")
}
