package delivery

import (
	"errors"
	"testing"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

// stateRows writes the two rows of walrelay_state that a stream updates continuously.
type stateRows struct {
	t      *testing.T
	outbox *table.Outbox
	conn   *pgx.Conn
	lsn    pglogrepl.LSN
}

func newStateRows(t *testing.T, conn *pgx.Conn) *stateRows {
	r := &stateRows{t: t, outbox: &table.Outbox{Table: outbox.Table{Schema: "public", Name: "outbox"}}, conn: conn}
	r.exec(conn, "SET enable_seqscan = off; SET plan_cache_mode = force_generic_plan") // as on the connection that marks rows
	r.claim("first")
	return r
}

func (r *stateRows) exec(conn *pgx.Conn, sql string) {
	r.t.Helper()
	if _, err := conn.Exec(r.t.Context(), sql); err != nil {
		r.t.Fatal(err)
	}
}

func (r *stateRows) claim(process state.Process) {
	r.t.Helper()
	if claimed, err := state.ProgressOf(r.outbox).Claim(r.t.Context(), r.conn.PgConn(), table.Info{}, state.Progress{Process: process}, "stream"); !claimed {
		r.t.Fatalf("the progress was not claimed: %v", err)
	}
}

// write advances both rows, and checks which of the writes succeed.
func (r *stateRows) write(wantProgress, wantRecord bool) {
	r.t.Helper()
	r.lsn++
	progress := state.Progress{Process: "first", Settled: outbox.Position{LSN: r.lsn}}
	advanced, err := state.ProgressOf(r.outbox).Advance(r.t.Context(), r.conn, progress, "stream", state.CommitAsync)
	if err != nil || advanced != wantProgress {
		r.t.Fatalf("progress advanced: %t, %v; want %t", advanced, err, wantProgress)
	}

	_, err = state.SlotOf(r.outbox).Write(r.t.Context(), r.conn, table.Info{}, state.SlotRecord{Slot: "slot", Confirmed: r.lsn})
	if wantRecord && err != nil || !wantRecord && !errors.Is(err, state.ErrLocked) {
		r.t.Fatalf("write of the slot record: %v; want success: %t", err, wantRecord)
	}
}

func (r *stateRows) expectStored() {
	r.t.Helper()
	progress, err := state.ProgressOf(r.outbox).Read(r.t.Context(), r.conn, table.Info{}, "stream")
	record, _, recordErr := state.SlotOf(r.outbox).Read(r.t.Context(), r.conn)
	if err != nil || recordErr != nil || progress.Settled.LSN != r.lsn || record.Confirmed != r.lsn {
		r.t.Fatalf("stored %+v (%v) and %+v (%v), want LSN %v", progress, err, record, recordErr, r.lsn)
	}
}

// pages returns how many pages of walrelay_state f reads.
func (r *stateRows) pages(f func()) int {
	r.t.Helper()
	fetched := func() (n int) {
		if err := r.conn.QueryRow(r.t.Context(), "SELECT pg_stat_get_xact_blocks_fetched('public.walrelay_state'::regclass)").Scan(&n); err != nil {
			r.t.Fatal(err)
		}
		return n
	}

	r.exec(r.conn, "BEGIN") // the counter is not reset within a transaction
	defer r.exec(r.conn, "COMMIT")
	before := fetched()
	f()
	return fetched() - before
}

func TestStateWritesUnderAnOldSnapshot(t *testing.T) {
	t.Parallel()
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		f := fixture.New(t, fixture.On(server))
		r := newStateRows(t, f.DB.Connect(t))
		r.exec(f.DB.Connect(t), "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")

		for range 1000 {
			r.write(true, true)
		}
		// A write that moves the row to a new page still has its key checked against all versions.
		write := func() { r.write(true, true) }
		if pages := min(r.pages(write), r.pages(write), r.pages(write)); pages > 20 {
			t.Errorf("the two writes read %d pages, want at most 20", pages)
		}
		r.expectStored()
	})
}

func TestStateWritesAfterTheRowsChange(t *testing.T) {
	t.Parallel()
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		f := fixture.New(t, fixture.On(server))
		r := newStateRows(t, f.DB.Connect(t))
		other := f.DB.Connect(t)
		r.write(true, true)

		for _, change := range []string{
			// Other rows take over the addresses.
			`CREATE TEMP TABLE saved AS TABLE walrelay_state; TRUNCATE walrelay_state;
			 INSERT INTO walrelay_state (outbox, shard, table_oid, system_id, snapshot)
			   SELECT 'other' || n, shard, table_oid, system_id, 'first 0' FROM saved, generate_series(1, 10) n;
			 INSERT INTO walrelay_state TABLE saved`,
			"UPDATE walrelay_state SET updated_at = now()",
			"VACUUM FULL walrelay_state",
			"DELETE FROM walrelay_state WHERE shard > " + staterow.Phase,
		} {
			r.exec(other, change)
			for range 2 {
				r.write(true, true)
				r.expectStored()
			}
		}

		r.exec(other, "BEGIN; SELECT FROM walrelay_state FOR UPDATE")
		r.write(false, false)
		r.exec(other, "COMMIT")
		r.write(true, true)
		r.claim("second")
		r.write(false, true)
	})
}
