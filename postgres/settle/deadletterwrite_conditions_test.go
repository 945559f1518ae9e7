package settle

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pglogrepl"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/test/harness"
)

// Assignments to an existing dead letter.
const (
	deadLetterDone      = "letter_done_at = now()"
	deadLetterBehind    = "letter_reason = 'behind'"
	deadLetterDiscarded = "letter_request = 'discard'"
	deadLetterPolled    = "letter_position = null"
	otherEvent          = "uid = gen_random_uuid()"
	otherRow            = "seq = 0"
)

// encounter is a row that needs a dead letter, although the table already has one.
type encounter struct {
	existing []string      // how that differs from an open poison row with the same contents, which was streamed at LSN 20
	lsn      pglogrepl.LSN // of the row's event; 0 if it is polled
	row      string        // a statement that changes the outbox first
	want     string        // the dead letters afterwards
}

func deadLetterColumns() DeadLetterColumns {
	return DeadLetterColumns{ID: "seq", EventID: "uid", Unique: "seq, uid", Names: []string{"seq", "uid", "aggregate_id", "payload"},
		Values: []string{"(w.o).seq", "(w.o).uid", "(w.o).aggregate_id", "(w.o).payload"}, Key: "w.key", Open: `(w.o)."sent at" is null`}
}

func positionAt(lsn pglogrepl.LSN) outbox.Position {
	if lsn == 0 {
		return outbox.Position{}
	}
	return outbox.Position{Timeline: 1, LSN: lsn}
}

// prepareEncounter queues the dead letter of row a.
func (tbl *table) prepareEncounter(target Target, columns DeadLetterColumns, e encounter) {
	tbl.t.Helper()
	tbl.deadLetters = NewDeadLetterBuffer(true)
	tbl.deadLetters.Begin(columns, BlockedKeys{}, nil)
	tbl.restart(target)
	tbl.insert(tbl.app, "a")
	if target.Keys == onlyID {
		id := tbl.rows["a"].Row.ID()
		tbl.rows["a"] = checkpoint.Pending{Row: onlyID.Row(id, id)}
	}

	tbl.exec(tbl.app, fmt.Sprintf(`delete from "Outbox events_dead_letter";
		insert into "Outbox events_dead_letter" (letter, seq, uid, aggregate_id, payload, letter_reason, letter_position) overriding system value
		select 1000000, seq, uid, aggregate_id, payload, 'poison', '%v' from "Outbox events";
		update "Outbox events_dead_letter" set %s; %s`, positionAt(20), strings.Join(append(e.existing, "letter_code = 'old'"), ", "), e.row))
	tbl.deadLetters.Add(tbl.rows["a"].Row, []byte("a"), positionAt(e.lsn), DeadLetter{Reason: Poison, Code: "new"})
}

// expectEncounters describes each dead letter as old, displaced or new. A reopened one has the number of the old one.
func (tbl *table) expectEncounters(target Target, columns DeadLetterColumns, all []encounter) {
	tbl.t.Helper()
	for _, e := range all {
		tbl.prepareEncounter(target, columns, e)
		tbl.settle("a")
		got := tbl.db.Text(tbl.t, `select string_agg(case when seq < 0 then 'displaced' when letter = 1000000 and letter_code = 'new' then 'reopened'
			else letter_code end, ' ' order by letter desc) from "Outbox events_dead_letter"`)
		if got != e.want {
			tbl.t.Errorf("with %s, %+v gives %q", target.After, e, got)
		}
	}
}

func TestExistingDeadLetters(t *testing.T) {
	x := newTable(t, harness.Postgres(t), plainTable+deadLetterTable+", add letter_rest json", checkpoint.Mark)
	mark := x.settler.Target
	keep := TimestampTarget(testTable, testColumns, checkpoint.Keep)
	deadLetter := func(assignments ...string) []string { return assignments }

	for _, target := range []Target{mark, keep} {
		x.expectEncounters(target, deadLetterColumns(), []encounter{
			{lsn: 30, want: "new"}, // the application has sent a corrected event
			{lsn: 20, want: "old"},
			{want: "old"},
			{existing: deadLetter(deadLetterBehind), lsn: 30, want: "old"},
			{existing: deadLetter(deadLetterBehind, deadLetterDone), lsn: 30, want: "new"},
			{existing: deadLetter(deadLetterPolled), lsn: 30, want: "old"},
			{existing: deadLetter(deadLetterPolled, deadLetterDiscarded), lsn: 30, want: "old"},
			{existing: deadLetter(deadLetterPolled, deadLetterDiscarded, deadLetterDone), lsn: 30, want: "new"},
			{existing: deadLetter(deadLetterDone, otherEvent), want: "old new"},
			{existing: deadLetter(deadLetterDone, otherRow), want: "old new"},
		})
	}

	x.expectEncounters(mark, deadLetterColumns(), []encounter{
		{existing: deadLetter(deadLetterDone), want: "reopened"},
		{existing: deadLetter(deadLetterDone), lsn: 20, want: "new"},
		{existing: deadLetter(deadLetterDone), row: `commit; update "Outbox events" set "sent at" = null`, want: "new"},
		{existing: deadLetter(otherRow), row: `update "Outbox events" set "sent at" = now()`, want: "old"},
	})
	x.expectEncounters(keep, deadLetterColumns(), []encounter{
		{existing: deadLetter(deadLetterDone), lsn: 20, want: "old"},
		{existing: deadLetter(deadLetterDone, deadLetterPolled), lsn: 30, want: "old"},
	})

	// Without an event id, the table is unique on the row id.
	x.exec(x.app, `delete from "Outbox events_dead_letter"; alter table "Outbox events_dead_letter" add unique (seq)`)
	reused := deadLetterColumns()
	reused.Unique = "seq"
	x.expectEncounters(keep, reused, []encounter{
		{existing: deadLetter(otherEvent, deadLetterDone), lsn: 20, want: "new"},
		{existing: deadLetter(otherEvent), lsn: 20, want: "old"},
	})

	reused.Displace = true
	x.expectEncounters(mark, reused, []encounter{
		{existing: deadLetter(otherEvent), want: "displaced new"},
		{existing: deadLetter(otherEvent, otherRow), want: "old new"},
		{want: "old"},
	})

	guarded := mark
	guarded.Guard = failingGuard
	x.prepareEncounter(guarded, reused, encounter{existing: deadLetter(otherEvent)})
	x.expectError("renumber dead letters", "a")

	reused.EventID = "seq"
	mark.Keys = onlyID
	x.expectEncounters(mark, reused, []encounter{
		{lsn: 30, want: "displaced new"},
		{lsn: 20, want: "old"},
		{want: "old"},
		{existing: deadLetter(deadLetterDone), want: "displaced new"},
		{existing: deadLetter("payload = '1'"), want: "displaced new"},
		{existing: deadLetter(deadLetterDone), row: `delete from "Outbox events"`, want: "old"},
	})
}

func TestDeadLettersOfSettledRows(t *testing.T) {
	x := newTable(t, harness.Postgres(t), plainTable+deadLetterTable, checkpoint.Mark)
	mark := x.settler.Target
	const deleted = `delete from "Outbox events"`

	// A row blocks its key only if its own dead letter is open. Otherwise the blocked keys must be loaded again.
	for _, c := range []struct {
		existing string
		outcome  Outcome
		reload   bool
	}{
		{deadLetterBehind, Marked, false},
		{deadLetterDone, Marked, true},
		{"letter_error = 'this event has replaced an unpublishable one with the same id'", Marked, true},
		{otherEvent, RowGone, false},
		{otherRow, RowGone, false},
	} {
		x.prepareEncounter(mark, deadLetterColumns(), encounter{existing: []string{c.existing}, lsn: 20, row: deleted})
		if got := x.settle("a"); got[0] != c.outcome || x.deadLetters.stale.Load() != c.reload {
			t.Errorf("%+v: the row is %v, and a reload is due: %t", c, got[0], x.deadLetters.stale.Load())
		}
	}

	// The WAL record of a deleted row need not look pending, because it can predate the columns of that condition.
	x.prepareEncounter(mark, deadLetterColumns(), encounter{existing: []string{otherRow}, lsn: 20})
	x.insert(x.app, "b")
	record := x.db.Text(t, `select to_jsonb(o) || '{"sent at": "2001-01-01"}' from "Outbox events" o where aggregate_id = 'b'`)
	x.deadLetters.SetRowEncoder(func() []byte { return []byte(record) })
	x.deadLetters.Add(x.rows["b"].Row, []byte("b"), positionAt(30), DeadLetter{Reason: Poison})
	x.expect([]string{"a"}, Touched)
	x.exec(x.app, deleted)
	x.expect([]string{"b"}, Locked)
	x.expect([]string{"b"}, Marked)

	// With keep too, a row that is missing delays the later dead letters.
	keep := TimestampTarget(testTable, testColumns, checkpoint.Keep)
	x.prepareEncounter(keep, deadLetterColumns(), encounter{existing: []string{otherRow}, lsn: 20, row: deleted})
	x.insert(x.app, "b")
	x.deadLetters.Add(x.rows["b"].Row, []byte("b"), positionAt(30), DeadLetter{Reason: Poison})
	x.expect([]string{"a", "b"}, RowGone, Locked)

	keep.Guard = failingGuard
	x.prepareEncounter(keep, deadLetterColumns(), encounter{})
	x.expectError("write 1 dead letters", "a")
	_, err := x.settler.lookUpDeadLetters(t.Context(), &deadLetterBatch{rows: x.pending("a"), outcomes: []Outcome{Marked}})
	if err == nil || !strings.Contains(err.Error(), "table was renamed") {
		t.Errorf("the lookup in another table gives the error %v", err)
	}
}
