package tables

import (
	"slices"
	"testing"

	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

func TestRemedyForTheMarkColumnBeforeTheFirstRelay(t *testing.T) {
	o := newMarkOutbox(t, uuidColumn, "")
	o.insert(-3, -1) // another publisher has sent these
	o.set("RELAY_AFTER_PUBLISH=mark", "RELAY_MODE=auto")
	const skip = "RELAY_EXISTING_ROWS=skip"
	containsWords(t, o.command(1, "migrate", "up"), "run walrelay migrate mark", skip)
	containsWords(t, o.command(0, "migrate", "mark"), skip)

	o.set(skip)
	o.stream()
	o.insert(1, 1)
	o.expect(1)
}

func TestSettingsThatIgnoreOwnMarksAreRefused(t *testing.T) {
	o := newMarkOutbox(t, uuidColumn+", sent_at timestamptz, status text DEFAULT 'NEW'", "", hiddenMarks...)
	relay := o.stream()
	o.insert(1, 2)
	o.expect(1, 2)
	o.adopt(o.command(0, "migrate", "mark"))
	relay.Stop(t)
	o.leaveKeep().Stop(t)
	o.exec("GRANT UPDATE, DELETE ON outbox TO " + o.Role())

	o.set("RELAY_ACCEPT=OUTBOX_PENDING") // which does not get a relay past these refusals
	const ours = "OUTBOX_COLUMN_PUBLISHED_AT=published_at"
	for _, c := range []struct {
		settings []string
		advice   string
	}{
		{[]string{"OUTBOX_PENDING=status=NEW", "OUTBOX_PUBLISHED=status=SENT"}, "set OUTBOX_PENDING=status=NEW,published_at"},
		{[]string{"OUTBOX_PENDING=", "OUTBOX_PUBLISHED=", "OUTBOX_COLUMN_PUBLISHED_AT=sent_at"}, "set " + ours},
		{[]string{"OUTBOX_COLUMN_PUBLISHED_AT=-"}, "set " + ours},
		{[]string{"RELAY_AFTER_PUBLISH=delete"}, "set " + ours},
	} {
		o.set(c.settings...)
		containsWords(t, o.command(1, "doctor"), c.advice)
		containsWords(t, o.expectExitCode(1, o.startRelay()), c.advice)
	}

	for i, settings := range [][]string{
		{"OUTBOX_PENDING=status=NEW,published_at", ours},
		{"OUTBOX_PENDING="},
		hiddenMarks,
	} {
		o.set(settings...)
		relay = o.stream()
		o.insert(3+i, 3+i)
		o.expect(sequence(1, 3+i)...)
		relay.Stop(t)
	}
}

// An operator can send a row again by resetting its status, which leaves the time of its mark.
func TestResetStatusDoesNotStopARunningRelay(t *testing.T) {
	o := newMarkOutbox(t, uuidColumn+", status text DEFAULT 'NEW'", "",
		"OUTBOX_PENDING=status=NEW", "OUTBOX_PUBLISHED=status=SENT", "RELAY_SWEEP_INTERVAL=1s")
	o.adopt(o.command(0, "migrate", "mark", "--retention", "24h"))
	o.stream()
	o.insert(1, 1)
	o.await("1", "SELECT count(published_at) FROM outbox")
	o.exec("UPDATE outbox SET status = 'NEW'")
	o.expect(1, 1)
}

const (
	resendFirst  = "UPDATE outbox SET status = 'NEW' WHERE payload = '1'"
	marksIgnored = "would be published again"
)

// newStatusOutbox has a status column, the published_at that retention needs, and the pending event 1.
func newStatusOutbox(t *testing.T) *markOutbox {
	o := newMarkOutbox(t, uuidColumn+", status text DEFAULT 'NEW'", "",
		"RELAY_MODE=polling", "RELAY_AFTER_PUBLISH=mark", "OUTBOX_PENDING=status=NEW", "OUTBOX_PUBLISHED=status=SENT")
	o.adopt(o.command(0, "migrate", "mark", "--retention", "24h"))
	o.Grant(t)
	o.insert(1, 1)
	return o
}

// expectEvents stops the relay once it has published and marked these payloads.
func (o *markOutbox) expectEvents(relay *fixture.Binary, want []int) {
	o.t.Helper()
	o.expect(want...)
	o.await("0", "SELECT count(*) FROM outbox WHERE status = 'NEW'")
	relay.Stop(o.t)
}

func TestResetStatusDoesNotStopTheNextStart(t *testing.T) {
	o := newStatusOutbox(t)
	o.expectEvents(o.relay(), []int{1})
	o.exec(resendFirst)
	o.command(0, "doctor")
	o.set("OUTBOX_PENDING=status=NEW,status=RETRY")
	containsWords(t, o.expectExitCode(1, o.startRelay()), marksIgnored)
	o.set("OUTBOX_PENDING=status=NEW")
	o.expectEvents(o.relay(), []int{1, 1})

	o.exec(resendFirst)
	o.set("RELAY_SHARDS=2")
	o.command(0, "reshard", "2")
	o.command(0, "doctor")
}

// Release 0.8.0 neither stores nor reads the pending condition and the mark column.
func TestStoredSelectionAcrossAnUpgrade(t *testing.T) {
	o := newStatusOutbox(t)
	released := func() *fixture.Binary {
		return fixture.Program(t, fixture.Release(t, "616fde41"), append(o.Environ(), "DATABASE_URL="+o.role), "run")
	}

	const stored = "SELECT concat_ws(' ', snapshot::json->>'pending', snapshot::json->>'mark_column') FROM walrelay_state WHERE shard = " + staterow.Settings
	o.expectEvents(released().Ready(t), []int{1})
	o.await("", stored)
	o.exec(resendFirst)
	containsWords(t, o.expectExitCode(1, o.startRelay()), marksIgnored)
	o.exec("UPDATE outbox SET published_at = NULL")
	o.expectEvents(o.relay(), []int{1, 1})
	o.await("status=NEW published_at", stored)
}

// The added created_at is NULL in the waiting rows, so only their transaction ids order them.
func TestNewColumnsKeepTheOrderOfWaitingRows(t *testing.T) {
	o := newMarkOutbox(t, uuidColumn, "", "RELAY_AFTER_PUBLISH=delete", "RELAY_MODE=polling", "ROUTER_FORMAT=debezium")
	o.set("ROUTER_TOPIC=" + o.Service + ".order.created")
	o.insert(-3, -1)
	o.insert(1, 1)
	o.exec("DELETE FROM outbox WHERE payload < '0'")

	fixture.Await(t, "a later row precedes the first in the table", func() bool {
		o.exec("DELETE FROM outbox WHERE payload = '2'")
		o.exec("VACUUM (INDEX_CLEANUP ON) outbox")
		o.insert(2, 2)
		return o.DB.Text(t, "SELECT payload FROM outbox ORDER BY ctid LIMIT 1") == "2"
	})

	output := o.command(0, "migrate", "mark")
	containsWords(t, output, "created_at")
	o.adopt(output)
	o.insert(3, 3)
	o.relay()
	o.expect(1, 2, 3)
}

// Only walrelay_state records that the application deletes its rows, or that keep has left rows pending.
func TestUnreadableStateGetsTheCautiousAdvice(t *testing.T) {
	o := newMarkOutbox(t, uuidColumn+", published_at timestamptz", "", "RELAY_AFTER_PUBLISH=mark")
	o.stream().Stop(t)
	o.exec("REVOKE ALL ON walrelay_state FROM " + o.Role())
	asRelay := append(o.Environ(), "DATABASE_URL="+o.role)
	doctor := fixture.Command(t, append(slices.Clone(asRelay), "RELAY_MODE=polling"), "doctor")
	doctor.Code(t)
	containsWords(t, doctor.Log(), "may have the only copy")

	output := o.expectExitCode(0, fixture.Command(t, asRelay, "slot", "drop", "--yes"))
	containsWords(t, output, "may be LOST")
	lacks(t, output, "no event is lost")
}
