package upgrades

import (
	"flag"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

var kill = flag.Bool("kill", false, "have walrelay take over from a Debezium that is killed, too")

// Every step of docs/migrate/from-debezium.md works under write load.
func TestDocumentedCutoverAndRollback(t *testing.T) {
	const step = "Cutover"
	w := newWorld(t, nil)
	w.startConnector(t, "snapshot.mode", "initial") // the cutover must not repeat the snapshot
	w.write(t)
	w.changes(t, "Debezium", 0)
	w.more(t, w.topic())
	w.importSettings(t)
	w.auditDebezium(t)

	w.do(t, step)
	w.changes(t, "walrelay", w.stopDebezium(t))
	relay := w.run(t, step)
	w.more(t, w.topic())
	relay.Stop(t)

	w.changes(t, "Debezium again", 0)
	w.do(t, "Rollback")
	w.more(t, w.topic())

	if *kill {
		if err := w.connect.Kill(); err != nil {
			t.Fatal(err)
		}

		w.changes(t, "walrelay, after a Debezium that was killed", math.MaxInt)
		w.relayAgain(t).Stop(t)
		if err := w.connect.Start(t.Context()); err != nil {
			t.Fatal(err)
		}
		w.changes(t, "Debezium once more", 0)
		w.startConnector(t, "offset.mismatch.strategy", "trust_slot")
		w.more(t, w.topic())
	}

	// Stop without waiting for Debezium to catch up, which may duplicate what it has not confirmed.
	if err := w.connect.StopConnector(t.Context(), connector); err != nil {
		t.Fatal(err)
	}

	w.reads(t, "f")
	w.changes(t, "walrelay, after a Debezium that was only stopped", w.unconfirmed(t))
	relay = w.relayAgain(t)
	w.do(t, "Clean up")
	w.more(t, w.topic())
	w.finish(t, relay)
}

// The page leads from a running Debezium with its default publication to mark, back to Debezium, and to mark
// again, while the writers continue.
func TestDocumentedSwitchToMark(t *testing.T) {
	w := newWorld(t, map[string]string{"offset.flush.interval.ms": "1000"}) // rollBackFromMark waits for a flush
	w.startConnector(t)
	w.write(t)
	w.changes(t, "Debezium", 0)
	w.more(t, w.topic())
	w.importSettings(t)
	relay := w.cutOver(t, "walrelay")
	relay = w.switchToMark(t, relay, "walrelay with mark")
	relay = w.loseSlot(t, relay)
	w.rollBackFromMark(t, relay)

	relay = w.cutOver(t, "walrelay after the rollback")
	relay = w.recoverMovedSlot(t, relay)
	relay = w.switchToMark(t, relay, "walrelay with mark again")
	w.do(t, "Clean up")
	w.committed()
	w.db.Eventually(fixture.Within(t, fixture.Limit), t, "0", "SELECT count(*) FROM outbox WHERE published_at IS NULL")
	w.finish(t, relay)
}

// finish ends the load, and checks the topic and each publisher's duplicates.
func (w *world) finish(t *testing.T, relay *fixture.Binary) {
	t.Helper()
	committed := w.committed()
	w.has(t, w.topic(), committed)
	relay.Stop(t)

	for i, n := range w.verify(t, committed) {
		t.Logf("%s published %d duplicates", w.publishers[i].by, n)
		if n > w.publishers[i].allowed {
			t.Errorf("%s published %d duplicates, want at most %d", w.publishers[i].by, n, w.publishers[i].allowed)
		}
	}
	t.Logf("%d events are on Kafka", len(committed))
}

// stopDebezium stops Debezium as documented, retrying while it lags. It returns the number of
// duplicates to allow, which is 0 unless Debezium did not catch up in time.
func (w *world) stopDebezium(t *testing.T) (duplicates int) {
	t.Helper()
	block := w.next(t, "Cutover")
	for range 10 { // the connector's task may still be changing state
		out, err := w.enter(t, block)
		if err == nil && strings.Contains(out, "no_duplicates \n---------------\n t\n") {
			return 0
		}
		t.Logf("stopped by the page: %v\n%s", err, out)
		if err == nil {
			return w.unconfirmed(t)
		}
	}
	t.Fatal("Debezium was never stopped")
	return 0
}

// unconfirmed counts the inserts that the inactive slot would deliver. A busy Debezium can stop long before it confirms them.
func (w *world) unconfirmed(t *testing.T) int {
	t.Helper()
	n, err := strconv.Atoi(w.db.Text(t, "SELECT count(*) FROM pg_logical_slot_peek_binary_changes('"+slot+
		"', NULL, NULL, 'proto_version', '1', 'publication_names', '"+publication+"') WHERE get_byte(data, 0) = ascii('I')"))
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// relayAgain restarts walrelay with the documented commands.
func (w *world) relayAgain(t *testing.T) *fixture.Binary {
	t.Helper()
	const step = "Cutover"
	w.again(step, 2)
	relay := w.run(t, step)
	w.more(t, w.topic())
	return relay
}

// cutOver replaces the running Debezium with a relay.
func (w *world) cutOver(t *testing.T, by string) *fixture.Binary {
	t.Helper()
	const step = "Cutover"
	w.again(step, 0)
	w.do(t, step)
	w.changes(t, by, w.stopDebezium(t))
	relay := w.run(t, step)
	w.more(t, w.topic())
	return relay
}

// switchToMark replaces the relay with one that marks rows, and waits until it has marked the old ones.
func (w *world) switchToMark(t *testing.T, relay *fixture.Binary, by string) *fixture.Binary {
	t.Helper()
	const step = "Leaving keep"
	w.again(step, 0)
	w.do(t, step)
	w.db.Eventually(fixture.Within(t, fixture.Limit), t, "t", "SELECT puballtables FROM pg_publication") // still Debezium's default

	w.more(t, w.topic())
	w.stop(t, relay)
	if strings.Contains(relay.Log(), "WAL gap") {
		t.Errorf("the relay reports a gap:\n%s", relay.Log())
	}

	w.changes(t, by, 0)
	relay = w.run(t, step)
	awaitLog(t, relay, "the change from RELAY_AFTER_PUBLISH=keep is complete")

	w.more(t, w.topic())
	if left := gains.FindAllString(relay.Log(), -1); len(left) > 0 {
		t.Errorf("doctor still lists %q", left)
	}
	if !widePublication.MatchString(relay.Log()) {
		t.Error("doctor does not list the publication of all tables")
	}
	return relay
}

var (
	// gains matches the items of doctor's checklist that the switch to mark must resolve.
	gains           = regexp.MustCompile(`(?m)^(todo|warn) +(keep|deleted rows|row order|retention|index).*`)
	widePublication = regexp.MustCompile(`(?m)^todo +publication`)
)

// loseSlot drops the slot of a relay that marks rows, which must recover by itself.
func (w *world) loseSlot(t *testing.T, relay *fixture.Binary) *fixture.Binary {
	t.Helper()
	const step = "Leaving keep"
	w.stop(t, relay)
	w.db.Exec(t, "SELECT pg_drop_replication_slot('"+slot+"')")
	w.db.Eventually(fixture.Within(t, fixture.Limit), t, "t", "SELECT count(*) > 100 FROM outbox WHERE published_at IS NULL")

	w.changes(t, "walrelay without its slot", 0)
	w.again(step, 1)
	relay = w.run(t, step)
	w.streams(t, relay)
	return relay
}

// rollBackFromMark returns to keep, and then to Debezium.
func (w *world) rollBackFromMark(t *testing.T, relay *fixture.Binary) {
	t.Helper()
	const step = "Leaving keep"
	w.stop(t, relay)
	w.changes(t, "walrelay with keep again", 0)
	w.again(step, 2)
	relay = w.run(t, step)
	w.streams(t, relay)
	w.stop(t, relay)
	w.changes(t, "Debezium again", 0)
	w.do(t, "Rollback")
	resumed := w.db.Text(t, "SELECT pg_current_wal_lsn()")
	w.more(t, w.topic())

	// A busy Debezium can stop without confirming anything, and the next cutover would then find no gap.
	w.db.Eventually(fixture.Within(t, fixture.Limit), t, "t",
		"SELECT confirmed_flush_lsn > '"+resumed+"' FROM pg_replication_slots WHERE slot_name = '"+slot+"'")
}

// recoverMovedSlot clears the gap that the relay reports after Debezium has advanced its slot.
func (w *world) recoverMovedSlot(t *testing.T, relay *fixture.Binary) *fixture.Binary {
	t.Helper()
	const settings = "set -a; . ./relay.env\n"
	awaitLog(t, relay, `"cause":"slot_moved"`)

	w.stop(t, relay)
	if out, err := w.enter(t, settings+"RELAY_AFTER_PUBLISH=mark walrelay doctor"); err == nil || !strings.Contains(out, "walrelay slot recover") {
		t.Errorf("doctor does not refuse mark before the recovery: %v\n%s", err, out)
	}
	if out, err := w.enter(t, settings+"walrelay slot recover --yes"); err != nil || !strings.Contains(out, "is recovered") {
		t.Fatalf("slot recover: %v\n%s", err, out)
	}

	w.changes(t, "walrelay after the recovery", 0)
	relay = w.relayAgain(t)
	w.streams(t, relay) // mark is refused until the recovered rows are published
	return relay
}

// stop stops the relay, and waits until PostgreSQL has released the slot.
func (w *world) stop(t *testing.T, relay *fixture.Binary) {
	t.Helper()
	relay.Stop(t)
	w.reads(t, "f")
}

// streams waits until walrelay status shows that the relay streams, and new events arrive.
func (w *world) streams(t *testing.T, relay *fixture.Binary) {
	t.Helper()
	status := "HTTP_ADDR=" + statusAddress.FindStringSubmatch(relay.Log())[1] + " walrelay status"
	fixture.Await(t, "the relay streams", func() bool {
		out, err := w.enter(t, status)
		return err == nil && streaming.MatchString(out)
	})
	w.more(t, w.topic())
}

var (
	statusAddress = regexp.MustCompile(`"http":"([^"]+)"`)
	streaming     = regexp.MustCompile(`(?m)^mode +wal, streaming`)
)

func awaitLog(t *testing.T, relay *fixture.Binary, text string) {
	t.Helper()
	fixture.Await(t, "the relay logs "+text, func() bool { return strings.Contains(relay.Log(), text) })
}

// importSettings imports the running connector, which inherits its converters from the worker.
func (w *world) importSettings(t *testing.T) {
	t.Helper()
	const converter = ".converter=org.apache.kafka.connect.storage.StringConverter\n"
	if err := os.WriteFile(filepath.Join(w.folder, "worker.properties"), []byte("key"+converter+"value"+converter), 0o600); err != nil {
		t.Fatal(err)
	}
	w.do(t, "Import")
}

// auditDebezium audits Debezium's topic with the imported settings.
func (w *world) auditDebezium(t *testing.T) {
	t.Helper()
	before := len(w.committed())
	w.do(t, "Audit")

	// The audit skips rows that are less than a minute old.
	w.db.Exec(t, "ALTER TABLE outbox ALTER created_at SET DEFAULT clock_timestamp() - interval '5 minutes'")
	w.write(t)
	w.more(t, w.topic())
	audited := w.committed()[before:]
	w.has(t, w.topic(), audited)
	if report, want := w.do(t, "Audit"), fmt.Sprintf(" %d  on Kafka\n", len(audited)); !strings.Contains(report, want) {
		t.Errorf("the audit does not report %q:\n%s", want, report)
	}
	w.write(t)
}
