package tenants

import (
	"fmt"
	"regexp"
	"strings"
	"sync"
	"testing"

	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// If the table cannot show what is unpublished, the streams must meet at exactly one LSN.
func TestReshardWithEventsOnlyInTheWAL(t *testing.T) {
	t.Parallel()
	for after, refusal := range map[string]string{"keep": "RELAY_AFTER_PUBLISH=keep", "mark": "the application deletes rows"} {
		t.Run(after, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t, "RELAY_AFTER_PUBLISH="+after)
			if after == "mark" {
				f.DB.Exec(t, `CREATE FUNCTION erase() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN DELETE FROM outbox WHERE id = NEW.id; RETURN NULL; END';
					CREATE TRIGGER erase AFTER INSERT ON outbox FOR EACH ROW EXECUTE FUNCTION erase()`)
			}

			whole := start(t, f, 1).await(t, "streaming")
			load := f.StartLoad(t, oracle.Load{Writers: 2, Rows: 3})
			f.More(t, 50)
			split := start(t, f, 3)
			command(t, f, 0, `start="LSN `, "reshard", "3")
			split.await(t, "streaming")

			var monitor sync.WaitGroup // a standby learns the count from its monitor
			monitor.Go(func() { whole[0].Monitor(t.Context()) })
			t.Cleanup(monitor.Wait)

			fixture.Await(t, "the old relay is not ready", func() bool {
				return strings.Contains(fmt.Sprint(whole[0].Relay.Ready()), "set RELAY_SHARDS=3")
			})

			command(t, f, 1, refusal, "reshard", "1", "--from-table")
			command(t, f, 0, `start="LSN `, "reshard", "1")
			whole.await(t, "streaming")
			verifyOnce(t, f, load.Stop())
			awaitSQL(t, f, "1", countSlots)
			awaitSQL(t, f, "1", "SELECT count(*) FROM pg_publication")

			for _, r := range append(whole, split...) {
				if gap := r.Status().Gap; gap != nil || strings.Contains(r.Log(), "unverified WAL range") {
					t.Errorf("a WAL gap was reported: %+v", gap)
				}
			}
		})
	}
}

// The command is killed after it has chosen the LSN. The old relay must publish past that LSN by
// itself, and the next run must not use it.
func TestReshardResumesAfterACrash(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "RELAY_DELIVERY=exactly-once")
	w := f.Writer(t)
	start(t, f, 1).await(t, "streaming").stop(t)
	write(t, w)
	b := fixture.Command(t, f.Environ(), "reshard", "2")
	fixture.Await(t, "the command waits for a relay", func() bool { return strings.Contains(b.Log(), "finish their streams") })

	b.Kill(t)
	command(t, f, 0, "reshard has not finished", "doctor", "--json")
	write(t, w)
	start(t, f, 1)
	f.Settled(t)

	command(t, f, 0, "now has 2 shards", "reshard", "2")
	command(t, f, 1, "RELAY_SHARDS=2", "doctor", "--json")
	write(t, w)
	g := start(t, f, 2)
	f.Settled(t)
	g.stop(t)
	verifyOnce(t, f, w.Committed())

	b = fixture.Command(t, f.Environ(), "reshard", "3")
	fixture.Await(t, "the command waits for a relay", func() bool { return strings.Contains(b.Log(), "finish their streams") })
	if b.Interrupt(t); b.Code(t) != 1 {
		t.Error("the interrupted command did not fail")
	}
	awaitSQL(t, f, "2", countSlots)
}

// Only the old shard's checkpoint record shows that these pending rows are published.
func TestReshardSettlesTheRowsOfACheckpointRecord(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "RELAY_MODE=polling", "RELAY_DELIVERY=exactly-once")
	w := f.Writer(t)
	locker := f.DB.Connect(t)
	write(t, w)
	if _, err := locker.Exec(t.Context(), "BEGIN; SELECT FROM outbox FOR UPDATE"); err != nil {
		t.Fatal(err)
	}

	old := f.Binary(t)
	f.Events(t, keys)
	old.Kill(t)
	locker.Close(t.Context())
	command(t, f, 0, "now has 2 shards", "reshard", "2")
	g := start(t, f, 2)
	write(t, w)
	f.Settled(t)
	g.stop(t)
	verifyOnce(t, f, w.Committed())
}

// The sequence of a Helm upgrade: the owner migrates, one new replica waits, and the relay's own
// role changes the count.
func TestRollingUpdateWithTheRelayRole(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "RELAY_SHARDS=3")
	command(t, f, 0, "", "migrate", "up")
	owner := append(f.Environ(), "RELAY_SHARDS=2")
	f.UseRelayRole(t)
	w := f.Writer(t)
	start(t, f, 3).await(t, "streaming")

	command(t, f, 1, "RELAY_SHARDS=2 walrelay migrate up", "reshard", "2")
	if code := fixture.Command(t, owner, "migrate", "up").Code(t); code != 0 {
		t.Fatalf("migrate up: exit code %d", code)
	}

	setenv(f, "RELAY_SHARDS=2")
	next := f.Binary(t)
	fixture.Await(t, "the new replica waits", func() bool { return strings.Contains(next.Log(), "run walrelay reshard 2") })
	if next.Status(t).Ready {
		t.Error("a replica with another count is ready")
	}

	write(t, w)
	command(t, f, 0, "an unused publication remains", "reshard", "2")
	next.Ready(t)
	write(t, w)
	verifyOnce(t, f, w.Committed())
}

// PostgreSQL can fail an UPDATE or DELETE that reads the table's publications while one of them is dropped.
func TestReshardDropsNoPublicationUnderAWriter(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	start(t, f, 2).await(t, "streaming")

	const publications = "SELECT count(*) FROM pg_publication_rel WHERE prqual IS NOT NULL"
	writer := f.DB.Connect(t)
	if _, err := writer.Exec(t.Context(), "BEGIN; LOCK TABLE outbox IN ROW EXCLUSIVE MODE"); err != nil {
		t.Fatal(err)
	}

	out := f.Walrelay(t, 0, "reshard", "1")
	if got := f.DB.Text(t, publications); got != "2" {
		t.Fatalf("%s of 2 publications remain while a writer is active:\n%s", got, out)
	}
	if _, err := writer.Exec(t.Context(), "COMMIT"); err != nil {
		t.Fatal(err)
	}

	for _, remedy := range regexp.MustCompile(`BEGIN;.*COMMIT;`).FindAllString(out, -1) {
		f.DB.Exec(t, remedy)
	}
	if got := f.DB.Text(t, publications); got != "0" {
		t.Errorf("%s publications remain after the statements in:\n%s", got, out)
	}
}
