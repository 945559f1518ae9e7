package settle

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pglogrepl"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/test/harness"
)

// deadLetterTable creates a dead-letter table like that of the migrations.
const deadLetterTable = `; drop table if exists "Outbox events_dead_letter"; create table "Outbox events_dead_letter" as table "Outbox events" with no data;
	alter table "Outbox events_dead_letter" add letter bigint generated always as identity primary key, add letter_key text, add letter_reason text not null,
	add letter_topic text, add letter_error text, add letter_code text, add letter_position text, add letter_request text, add letter_held_at timestamptz,
	add letter_done_at timestamptz, add unique (seq, uid)`

// deadLetter starts a new session and queues dead letters for the named rows.
func (tbl *table) deadLetter(names ...string) {
	tbl.t.Helper()
	if tbl.deadLetters == nil {
		tbl.deadLetters = NewDeadLetterBuffer(true)
	}

	tbl.deadLetters.Begin(DeadLetterColumns{ID: "seq", EventID: "uid", Unique: "seq, uid", Names: []string{"seq", "uid", "aggregate_id", "payload"},
		Values: []string{"(w.o).seq", "(w.o).uid", "(w.o).aggregate_id", "(w.o).payload"},
		Key:    "(w.o).aggregate_id", Open: `(w.o)."sent at" is null`}, BlockedKeys{}, nil)

	for _, name := range names {
		tbl.deadLetters.Add(tbl.rows[name].Row, []byte(name), outbox.Position{}, DeadLetter{Reason: Poison, Topic: "t", Err: "because\x00"})
	}
	columns := testColumns
	columns.AggregateID = "aggregate_id"
	tbl.settler = NewSettler(tbl.db.Connect(tbl.t), TimestampTarget(testTable, columns, tbl.settler.After), tbl.deadLetters)
}

// deadLetterKeys returns the keys in the dead-letter table, in order.
func (tbl *table) deadLetterKeys() string {
	tbl.t.Helper()
	return tbl.db.Text(tbl.t, `select coalesce(string_agg(letter_key, ' ' order by letter), '') from "Outbox events_dead_letter"
		where letter_key = aggregate_id and letter_error = 'because' and payload is not null`)
}

func (tbl *table) expectDeadLetters(want string) {
	tbl.t.Helper()
	if got := tbl.deadLetterKeys(); got != want {
		tbl.t.Errorf("the dead-letter table has %q, want %q", got, want)
	}
}

// A row that was locked is still pending after its dead letter is done. If it is queued again, it is older than the
// dead letters that wait. A row that someone has made pending again is newer.
func TestReopenedDeadLetterKeepsItsPlaceUnlessItsRowHasChanged(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		x := newTable(t, server, plainTable+deadLetterTable, checkpoint.Mark)
		x.insert(x.app, "reset", "locked", "waiting")
		locker := x.db.Connect(t)
		x.exec(locker, `begin; select from "Outbox events" where aggregate_id = 'locked' for update`)
		x.deadLetter("reset", "locked", "waiting")
		x.expect([]string{"reset", "locked", "waiting"}, Touched, Locked, Touched)

		x.exec(locker, "commit")
		x.exec(x.app, `update "Outbox events_dead_letter" set letter_done_at = now() where letter_key <> 'waiting'`)
		x.exec(x.app, `update "Outbox events" set "sent at" = null where aggregate_id = 'reset'`)

		x.deadLetter("reset", "locked")
		x.expect([]string{"reset", "locked"}, Touched, Touched)
		x.expectDeadLetters("locked waiting reset")
		if done := x.db.Text(t, `select count(letter_done_at) from "Outbox events_dead_letter"`); done != "0" {
			t.Errorf("%s dead letters are still done", done)
		}
	})
}

// Dead letters are written in queue order, so a row that is not visible yet delays all later ones.
func TestDeadLettersAreWrittenInOrder(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		for _, after := range []checkpoint.AfterPublish{checkpoint.Mark, checkpoint.Delete} {
			x := newTable(t, server, plainTable+deadLetterTable, after)
			x.insert(x.app, "a", "b", "c", "d", "free")
			writer := x.db.Connect(t)
			x.exec(writer, "begin")
			x.insert(writer, "late")
			x.deadLetter("b", "a", "late", "c")
			x.expect([]string{"free", "b", "a", "late", "c", "d"}, Touched, Touched, Touched, Invisible, Locked, Touched)
			x.expectDeadLetters("b a")
			x.expect([]string{"c"}, Locked) // c waits for the dead letter of "late", which is not in this batch

			x.exec(writer, "commit")
			x.expect([]string{"late", "c"}, Touched, Touched)
			x.expectDeadLetters("b a late c")
			if _, waiting := x.deadLetters.Counts(); waiting != 0 {
				t.Errorf("%d dead letters are unwritten", waiting)
			}
			x.expect([]string{"a"}, map[checkpoint.AfterPublish]Outcome{checkpoint.Mark: Marked, checkpoint.Delete: Removed}[after])
		}
	})
}

// A row lock delays settling the outbox row, but not writing its dead letter.
func TestRowLockDoesNotDelayDeadLetter(t *testing.T) {
	x := newTable(t, harness.Postgres(t), plainTable+deadLetterTable, checkpoint.Mark)
	x.insert(x.app, "a", "b")
	release := x.holdLocks(`select from "Outbox events" where aggregate_id = 'a' for update`)
	x.deadLetter("a", "b")
	x.expect([]string{"a", "b"}, Locked, Touched)
	x.expectDeadLetters("a b")
	release()
	x.expect([]string{"a"}, Touched)
	x.expectDeadLetters("a b")
}

// Rows are redelivered after a crash. An existing dead letter must not be duplicated, and a row
// that an operator has marked must not get one.
func TestRedeliveredDeadLettersAreNotDuplicated(t *testing.T) {
	for _, after := range []checkpoint.AfterPublish{checkpoint.Mark, checkpoint.Delete} {
		x := newTable(t, harness.Postgres(t), plainTable+deadLetterTable, after)
		x.insert(x.app, "a", "b", "discarded")
		x.deadLetter("a", "b")
		x.expect([]string{"a", "b"}, Touched, Touched)

		x.exec(x.app, `update "Outbox events" set "sent at" = now() where aggregate_id = 'discarded'`)
		x.deadLetters = nil // simulate a restart
		x.deadLetter("a", "b", "discarded")
		x.settle("a", "b", "discarded")
		want := map[checkpoint.AfterPublish][]Outcome{checkpoint.Mark: {Marked, Marked, Marked}, checkpoint.Delete: {Removed, Removed, Touched}}
		x.expect([]string{"a", "b", "discarded"}, want[after]...)
		x.expectDeadLetters("a b")
	}
}

// A row that an operator has marked gets no dead letter, so its key must be unblocked.
func TestMarkedRowUnblocksItsKey(t *testing.T) {
	for _, after := range []checkpoint.AfterPublish{checkpoint.Mark, checkpoint.Delete} {
		x := newTable(t, harness.Postgres(t), plainTable+deadLetterTable, after)
		x.insert(x.app, "discarded", "a")
		x.exec(x.app, `update "Outbox events" set "sent at" = now() where aggregate_id = 'discarded'`)
		x.deadLetter("discarded", "a")
		x.expect([]string{"discarded", "a"}, Marked, Touched)
		x.expectDeadLetters("a")
		if !x.deadLetters.Stale() {
			t.Errorf("%s: the blocked keys are not reloaded", after)
		}
	}
}

func TestEachDeadLetterIsReportedOnceWithItsFate(t *testing.T) {
	x := newTable(t, harness.Postgres(t), plainTable+deadLetterTable, checkpoint.Mark)
	x.insert(x.app, "stored", "marked", "deleted")
	x.exec(x.app, `update "Outbox events" set "sent at" = now() where aggregate_id = 'marked'; delete from "Outbox events" where aggregate_id = 'deleted'`)
	polled := x.rows["deleted"]
	polled.XID = 0
	x.rows["deleted"] = polled
	x.deadLetter("stored", "marked", "deleted")
	var got []string
	x.deadLetters.OnResult = func(_ checkpoint.Row, key []byte, _ DeadLetter, result Outcome) {
		got = append(got, string(key)+" "+result.String())
	}
	x.expect([]string{"stored", "marked", "deleted"}, Touched, Marked, RowGone)

	x.settle("stored", "marked", "deleted")
	if want := []string{"stored touched", "marked marked", "deleted unkept"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	x.expectDeadLetters("stored")
}

// A completed dead letter stays in the table for a while. It suppresses a redelivered row that was
// deleted from the outbox, and it is queued again if an operator resets the row to pending.
func TestCompletedDeadLetterIsRequeued(t *testing.T) {
	x := newTable(t, harness.Postgres(t), plainTable+deadLetterTable, checkpoint.Mark)
	x.insert(x.app, "a", "b")
	x.deadLetter("a", "b")
	x.expect([]string{"a", "b"}, Touched, Touched)

	x.exec(x.app, `update "Outbox events_dead_letter" set letter_done_at = now()`)
	x.exec(x.app, `update "Outbox events" set "sent at" = null where aggregate_id = 'a'; delete from "Outbox events" where aggregate_id = 'b'`)
	x.deadLetter("a", "b")
	x.expect([]string{"a", "b"}, Touched, Marked)
	got := x.db.Text(t, `select string_agg(letter_key || ' ' || letter || ' ' || (letter_done_at is null), ', ' order by letter) from "Outbox events_dead_letter"`)
	if got != "b 2 false, a 4 true" {
		t.Errorf("unexpected dead letters: %s", got)
	}
}

// The dead letter of a deleted row is written from the streamed copy, in queue order.
func TestDeletedRowIsDeadLetteredFromStream(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		for _, after := range []checkpoint.AfterPublish{checkpoint.Mark, checkpoint.Delete} {
			x := newTable(t, server, plainTable+deadLetterTable, after)
			x.insert(x.app, "a", "b", "c", "d")
			writer := x.db.Connect(t)
			x.exec(writer, "begin")
			x.insert(writer, "late")
			x.deadLetter()

			for _, name := range []string{"b", "a", "c", "d", "late"} {
				record := x.db.Text(t, `select coalesce(max(to_json(o)::text), '{"seq": 1, "payload": {}}') from "Outbox events" o where aggregate_id = '`+name+`'`)
				x.deadLetters.SetRowEncoder(func() []byte { return []byte(record) })
				x.deadLetters.Add(x.rows[name].Row, []byte(name), outbox.Position{}, DeadLetter{Reason: Poison, Err: "because"})
			}

			x.exec(x.app, `delete from "Outbox events" where aggregate_id in ('a', 'd')`)
			x.expect([]string{"b", "a", "c", "d", "late"}, Touched, Locked, Locked, Locked, Invisible) // the first attempt stops at the first deleted row
			x.expectDeadLetters("b")
			x.expect([]string{"a", "c", "d", "late"}, Marked, Touched, Marked, Invisible)
			x.expectDeadLetters("b a c d")

			x.exec(writer, "commit")
			x.expect([]string{"late"}, Touched)
			x.expectDeadLetters("b a c d late")
			if _, waiting := x.deadLetters.Counts(); waiting != 0 || x.deadLetters.Bytes() != 0 {
				t.Errorf("%d dead letters (%d bytes) are unwritten", waiting, x.deadLetters.Bytes())
			}
		}
	})
}

// A replayed row that is already marked follows the dead letter of an older, deleted row.
func TestMarkedRowIsDeadLetteredAfterDeletedRow(t *testing.T) {
	x := newTable(t, harness.Postgres(t), plainTable+deadLetterTable, checkpoint.Mark)
	x.insert(x.app, "deleted", "marked")
	x.deadLetter()

	x.deadLetters.columns.IncludeMarked = true
	for i, name := range []string{"deleted", "marked"} {
		record := x.db.Text(t, `select to_json(o)::text from "Outbox events" o where aggregate_id = '`+name+`'`)
		x.deadLetters.SetRowEncoder(func() []byte { return []byte(record) })
		x.deadLetters.Add(x.rows[name].Row, []byte(name), outbox.Position{LSN: 1, Ordinal: uint32(i)}, DeadLetter{Reason: Poison, Err: "because"})
	}

	x.exec(x.app, `delete from "Outbox events" where aggregate_id = 'deleted'; update "Outbox events" set "sent at" = now()`)
	x.expect([]string{"deleted", "marked"}, Locked, Locked)
	x.expect([]string{"deleted", "marked"}, Marked, Marked)
	x.expectDeadLetters("deleted marked")
	if x.deadLetters.Stale() {
		t.Error("the blocked keys are stale")
	}
}

// The dead letter of a deleted row is the only copy of the event, so its commit must wait for the
// synchronous standby before the LSN is confirmed.
func TestDeadLetterOfDeletedRowWaitsForStandby(t *testing.T) {
	server := harness.Postgres(t, harness.Setting("synchronous_standby_names", "nobody"), harness.Setting("synchronous_commit", "local"))
	x := newTable(t, server, plainTable+deadLetterTable, checkpoint.Mark)
	x.insert(x.app, "a", "b")
	x.deadLetter()
	record := x.db.Text(t, `select to_json(o) from "Outbox events" o where aggregate_id = 'a'`)
	x.deadLetters.SetRowEncoder(func() []byte { return []byte(record) })

	for _, name := range []string{"b", "a"} {
		x.deadLetters.Add(x.rows[name].Row, []byte(name), outbox.Position{}, DeadLetter{Reason: Poison, Err: "because"})
	}

	x.exec(x.app, `delete from "Outbox events" where aggregate_id = 'a'`)
	x.expect([]string{"b", "a"}, Touched, Locked) // b is still in the outbox, so its commit awaits no standby
	settled := make(chan error, 1)
	go func() {
		_, err := x.settler.Settle(t.Context(), []checkpoint.Pending{x.rows["a"]}, nil)
		settled <- err
	}()

	holder := pid(x.settler.conn.PgConn().PID())
	soon, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()

	x.db.Eventually(soon, t, "SyncRep", "select coalesce(max(wait_event), '') from pg_stat_activity where pid = "+holder)
	x.exec(x.app, "select pg_cancel_backend("+holder+")") // stops waiting for the standby; the commit stays valid
	if err := <-settled; err != nil {
		t.Fatal(err)
	}
	x.expectDeadLetters("b a")
	x.insert(x.app, "c")
	x.expect([]string{"c"}, Touched) // later statements do not wait for the standby
}

// A deleted row without a streamed copy cannot be dead-lettered and must not count as settled.
func TestDeletedRowWithoutCopyIsNotSettled(t *testing.T) {
	x := newTable(t, harness.Postgres(t), plainTable+deadLetterTable, checkpoint.Mark)
	x.insert(x.app, "a", "b")
	x.exec(x.app, `delete from "Outbox events" where aggregate_id = 'a'`)
	x.deadLetter("a", "b")
	x.expect([]string{"a", "b"}, RowGone, Locked)
	x.expectDeadLetters("")
}

// If the streamed copy is unusable, later dead letters stay queued and their rows stay pending.
func TestUnwritableDeadLetterDefersLaterOnes(t *testing.T) {
	x := newTable(t, harness.Postgres(t), plainTable+deadLetterTable, checkpoint.Mark)
	x.insert(x.app, "a", "b")
	x.exec(x.app, `delete from "Outbox events" where aggregate_id = 'a'`)
	x.deadLetter()
	x.deadLetters.SetRowEncoder(func() []byte { return []byte(`{}`) })

	for _, name := range []string{"a", "b"} {
		x.deadLetters.Add(x.rows[name].Row, []byte(name), outbox.Position{}, DeadLetter{Reason: Poison})
	}
	for range 4 {
		x.expect([]string{"a", "b"}, Locked, Locked)
	}
	x.expectDeadLetters("")
}

func TestDeadLettersOfPartitionedTable(t *testing.T) {
	x := newTable(t, harness.Postgres(t), partitionedTable+deadLetterTable, checkpoint.Mark)
	x.insert(x.app, "a", "b", "c")
	x.deadLetter("c", "a")
	x.expect([]string{"c", "a", "b"}, Touched, Touched, Touched)
	x.expectDeadLetters("c a")
}

// A new session drops unwritten dead letters, but remembers that a broker rejected a row until that
// row's dead letter is written.
func TestDeadLetterBufferAcrossSessions(t *testing.T) {
	l := NewDeadLetterBuffer(true)
	var blocked BlockedKeys
	blocked.Block("t", []byte("kept"), outbox.Position{LSN: 7})
	blocked.Block("", []byte("anywhere"), outbox.Position{LSN: 7})
	l.Begin(DeadLetterColumns{}, blocked, nil)
	row := func(n int64) checkpoint.Row { return checkpoint.Row{RowID: n} }
	l.MarkRejected(row(1), checkpoint.ErrToken)
	l.Add(row(1), []byte("k"), outbox.Position{LSN: 9}, DeadLetter{Reason: Poison, Topic: "t"})
	l.Add(row(2), nil, outbox.Position{}, DeadLetter{Reason: Poison})
	l.Add(row(3), []byte("p"), outbox.Position{}, DeadLetter{Reason: Paused})

	for _, c := range []struct {
		topic string
		key   []byte
		at    pglogrepl.LSN
		want  bool
	}{
		{"t", []byte("k"), 9, true}, {"t", []byte("k"), 8, false}, {"t", []byte("k"), 0, true}, {"other", []byte("k"), 9, false},
		{"t", []byte("kept"), 7, true}, {"t", []byte("kept"), 6, false}, {"t", []byte("p"), 9, false}, {"t", nil, 9, false},
		{"t", []byte("anywhere"), 7, true}, {"other", []byte("anywhere"), 7, true}, {"other", []byte("anywhere"), 6, false}, {"t", []byte(""), 7, false},
	} {
		if got := l.BlockedKeys().Blocks(c.topic, c.key, outbox.Position{LSN: c.at}); got != c.want {
			t.Errorf("Blocks(key %q, topic %s, %s) = %v", c.key, c.topic, c.at, got)
		}
	}

	if !l.Contains(row(1)) || l.Contains(row(4)) {
		t.Error("the buffer contains the wrong rows")
	}

	l.Begin(DeadLetterColumns{}, BlockedKeys{}, nil)
	if l.BlockedKeys().Blocks("t", []byte("k"), outbox.Position{}) || l.Contains(row(1)) || l.Rejection(row(1)) == nil {
		t.Error("a new session must keep only the rejection")
	}

	l.Add(row(1), []byte("k"), outbox.Position{LSN: 9}, DeadLetter{Reason: Poison})
	l.dequeue(row(1), outbox.Position{LSN: 9})
	if l.Rejection(row(1)) != nil || l.Contains(row(1)) {
		t.Error("a written dead letter is still in the buffer")
	}
}

// An event that is sent again replaces its unpublishable version, also while that is being written.
func TestResentEventReplacesItsBufferedDeadLetter(t *testing.T) {
	l := NewDeadLetterBuffer(true)
	l.Begin(DeadLetterColumns{}, BlockedKeys{}, nil)
	row := func(id int64) checkpoint.Row { return checkpoint.Row{RowID: id} }
	add := func(id int64, at pglogrepl.LSN, reason DeadLetterReason) {
		l.Add(row(id), []byte("k"), outbox.Position{LSN: at}, DeadLetter{Reason: reason})
	}

	add(1, 1, Poison)
	add(2, 2, Blocked)
	add(1, 3, Blocked)
	add(2, 4, Blocked) // a duplicate of a publishable event
	l.dequeue(row(1), outbox.Position{LSN: 1})
	queued, due := l.lookup([]checkpoint.Pending{{Row: row(1)}, {Row: row(2)}})
	if len(due) != 2 || queued[due[0]].Position.LSN != 2 || queued[due[1]].Position.LSN != 3 {
		t.Fatalf("got the dead letters %+v in the order %v", queued, due)
	}

	l.dequeue(row(1), outbox.Position{LSN: 3})
	if !l.Stale() {
		t.Error("the key stays blocked by the dead letter that was replaced")
	}
}

// The confirmable LSN passes a dead-lettered row only once its dead letter is written. Later rows
// are settled meanwhile.
func TestUnwrittenDeadLetterBlocksWatermark(t *testing.T) {
	tr := checkpoint.NewTracker(checkpoint.Options{Rows: 8, Start: 10, Settles: true})
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	must(tr.Open(1, 20))
	blocked := tr.AddDeadLetter(checkpoint.Row{RowID: 1})
	sent := tr.Add(checkpoint.Row{RowID: 2}, 5)
	refused := tr.Add(checkpoint.Row{RowID: 3}, 5)
	tr.MarkDeadLetter(refused)
	must(tr.Close(30))
	must(tr.Done(sent))

	var ids []int64
	for _, p := range tr.Pending(nil, 8) {
		ids = append(ids, p.Row.RowID)
	}
	if !slices.Equal(ids, []int64{1, 2, 3}) || tr.InFlight() != 0 {
		t.Errorf("unsettled rows %v, %d in flight", ids, tr.InFlight())
	}

	must(tr.Settled(sent))
	must(tr.Settled(refused))
	list := func() (rows []checkpoint.Row) {
		_, pending := tr.PublishedRows(outbox.Position{})
		for _, p := range pending {
			rows = append(rows, p.Row)
		}
		return rows
	}
	if at, position := tr.Confirmable(), firstOf(tr.SettledPosition()); at != 10 || position != (outbox.Position{}) {
		t.Errorf("confirmable %s, position %v: passed an unwritten dead letter", at, position)
	}
	if rows := list(); !slices.Equal(rows, []checkpoint.Row{{RowID: 2}}) {
		t.Errorf("published rows = %v, want only row 2", rows)
	}

	must(tr.Settled(blocked))
	if at, position := tr.Confirmable(), firstOf(tr.SettledPosition()); at != 30 || position != (outbox.Position{LSN: 20, Ordinal: 3}) {
		t.Errorf("confirmable %s, position %v", at, position)
	}
}

func firstOf(at outbox.Position, _ uint64) outbox.Position { return at }
