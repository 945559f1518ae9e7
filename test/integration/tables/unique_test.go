package tables

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// In these tables the id names the aggregate, and only the version tells its rows apart.
const (
	versionedID = "id uuid, version int, created_at timestamptz NOT NULL DEFAULT clock_timestamp(), PRIMARY KEY (id, version)"
	notUnique   = "no unique index or sequence"
	sharedID    = "several pending rows"
)

// version inserts the event n of an aggregate.
func version(aggregate string, n int) string {
	return fmt.Sprintf("INSERT INTO outbox (id, version, aggregate_type, aggregate_id, event_type, payload) "+
		"VALUES (md5('%[1]s')::uuid, %[2]d, 'Order', '%[1]s', 'Created', '%[2]d');", aggregate, n)
}

func (o outbox) uniqueFinding() (f fixture.Finding) {
	all := o.Doctor(o.t)
	if i := slices.IndexFunc(all, func(f fixture.Finding) bool { return f.Check == "unique ids" }); i >= 0 {
		f = all[i]
	}
	return f
}

// halts waits for the relay to exit at a shared id, and returns its output.
func (o outbox) halts(b *fixture.Binary) string {
	o.t.Helper()
	if code := b.Code(o.t); code != 1 || !strings.Contains(b.Log(), sharedID) {
		o.t.Fatalf("exit code %d:\n%s", code, b.Log())
	}
	return b.Log()
}

var printedFix = regexp.MustCompile(`(?s)(BEGIN;.*?COMMIT;).*OUTBOX_COLUMN_ID=(\w+)`)

// followFix does what the relay has printed. It calls meanwhile after the column is added.
func (o outbox) followFix(output string, meanwhile ...func()) {
	o.t.Helper()
	fix := printedFix.FindStringSubmatch(output)
	if fix == nil {
		o.t.Fatalf("no fix in:\n%s", output)
	}

	o.exec(fix[1])
	for _, step := range meanwhile {
		step()
	}
	o.exec("DROP TABLE outbox_dead_letter")
	o.Setenv("OUTBOX_COLUMN_ID", fix[2])
	o.run("migrate", "up")
	o.Grant(o.t)
}

func TestWhichIDsCountAsUnique(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "polling", versionedID)
	const plain = "id bigint, version int, created_at timestamptz NOT NULL"
	const index = "; CREATE INDEX ON outbox (id)"
	const byDefault = index + "; CREATE SEQUENCE s; ALTER TABLE outbox ALTER id SET DEFAULT "
	for _, c := range []struct {
		columns, more string
		unique        bool
	}{
		{versionedID, "", false},
		{"id uuid PRIMARY KEY", "", true},
		{"id bigserial, version int, PRIMARY KEY (id, version)", "", true},
		{"id serial", index, true},
		{"id varchar(20)", byDefault + "nextval('s')", true},
		{"id int GENERATED ALWAYS AS IDENTITY", index, true},
		{"id int GENERATED ALWAYS AS IDENTITY (CYCLE)", index, false},
		{"id serial", index + "; ALTER SEQUENCE outbox_id_seq CYCLE", false},
		{"id int", byDefault + "nextval('s'); ALTER SEQUENCE s CYCLE", false},
		{"id int", byDefault + "nextval('s') % 10", false},
		{"id bigint", byDefault + "mod(nextval('s'), 10)", false},
		{"id text", byDefault + "nextval('s')::varchar(1)", false},
		{plain + ", UNIQUE (created_at, id)", index, true},
		{plain, "; CREATE UNIQUE INDEX ON outbox (id) INCLUDE (version)", true},
		{plain, "; CREATE INDEX ON outbox (id); CREATE UNIQUE INDEX ON outbox (id) WHERE version > 0", false},
		{plain, "; CREATE UNIQUE INDEX ON outbox (id, abs(version))", false},
		{"id uuid, created_at timestamptz NOT NULL, PRIMARY KEY (id, created_at)", "", false}, // only the id identifies a row here
	} {
		o.exec("DROP SCHEMA public CASCADE; CREATE SCHEMA public; CREATE TABLE outbox (" + c.columns +
			", aggregate_type text, aggregate_id text, event_type text, payload jsonb, published_at timestamptz)" + c.more)
		if out := o.run("migrate", "up"); strings.Contains(out, notUnique) == c.unique {
			t.Errorf("%s%s: unique is %v, but migrate up prints:\n%s", c.columns, c.more, c.unique, out)
		}
	}
}

// A unique index of a partitioned table must include the partition key. Even an id with a default can repeat, if the writer supplies it.
func TestUUIDsOfAPartitionedTable(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "polling", versionedID)
	const byTime, generated = "PARTITION OF outbox DEFAULT", "uuid DEFAULT gen_random_uuid()"
	const byTimeAndVersion = byTime + " PARTITION BY LIST (version); CREATE TABLE leaf PARTITION OF part DEFAULT"
	for _, c := range []struct {
		id, key, partition string
		warns              bool
	}{
		{"text DEFAULT gen_random_uuid()", "id, created_at", byTime, false},
		{generated, "id, created_at, version", byTimeAndVersion, false},
		{generated, "id, created_at, version", byTime, true},
		{"text", "id, created_at", byTime, true},
		{"uuid DEFAULT constant()", "id, created_at", byTime, false},
		{"uuid", "id, created_at", byTime, false},
		{generated, "id, created_at", byTime, false},
	} {
		o.exec(fmt.Sprintf(`DROP SCHEMA public CASCADE; CREATE SCHEMA public; CREATE FUNCTION constant() RETURNS uuid RETURN md5('a')::uuid;
			CREATE TABLE outbox (id %s, version int, created_at timestamptz DEFAULT clock_timestamp(), aggregate_type text, aggregate_id text,
			event_type text, payload jsonb, published_at timestamptz, PRIMARY KEY (%s)) PARTITION BY RANGE (created_at); CREATE TABLE part %s`,
			c.id, c.key, c.partition))
		if out := o.run("migrate", "up"); strings.Contains(out, notUnique) != c.warns {
			t.Errorf("%+v: migrate up prints:\n%s", c, out)
		}

		o.exec(version("a", 1), version("a", 2))
		if f := o.uniqueFinding(); f.Status != "fail" {
			t.Errorf("%+v: with a shared id, doctor reports %+v", c, f)
		}
	}

	o.Grant(t)
	o.halts(o.Binary(t))
	o.exec("UPDATE outbox SET published_at = now() WHERE version = 1")
	if f := o.uniqueFinding(); f.Check != "" {
		t.Errorf("if only one of the rows is pending, doctor reports %+v", f)
	}
}

func TestSharedRowIDHaltsThePollUntilItIsFixed(t *testing.T) {
	inBothModes(t, func(t *testing.T, mode string) {
		o := newOutbox(t, mode, versionedID, "POLLING_BATCH_ROWS=1")
		if f := o.uniqueFinding(); f.Status != "warn" {
			t.Errorf("with an empty table, doctor reports %+v", f)
		}

		// The update moves the first row after the others. The lock hides the second from a statement that skips locked rows.
		o.exec(version("a", 1), version("a", 2), version("a", 3), "UPDATE outbox SET topic = NULL WHERE version = 1")
		commit := o.lock("SELECT FROM outbox WHERE version > 1")
		if f := o.uniqueFinding(); f.Status != "fail" || !strings.Contains(f.Text, sharedID) {
			t.Errorf("doctor reports %+v", f)
		}

		output := o.halts(o.Binary(t))
		commit("")
		o.await("0", "SELECT count(published_at) FROM outbox")

		o.followFix(output)
		if f := o.uniqueFinding(); f.Check != "" {
			t.Errorf("after the fix, doctor reports %+v", f)
		}

		o.Relay(t)
		o.expect("1 2 3")
		o.exec(version("a", 4), "ALTER TABLE outbox ALTER topic SET DEFAULT 'not a topic'", version("b", 5), version("b", 6))
		o.expect("1 2 3 4")
		o.awaitDeadLetters("5 6")
	})
}

// The second row commits after the poll has read the first, which a lock keeps from being marked.
func TestRowIDBecomesSharedBeforeItIsMarked(t *testing.T) {
	t.Parallel()
	for _, after := range []string{"mark", "delete"} {
		t.Run(after, func(t *testing.T) {
			t.Parallel()
			o := newOutbox(t, "polling", versionedID, "RELAY_AFTER_PUBLISH="+after)
			o.exec(version("a", 1), version("b", 2))
			commit := o.lock("SELECT FROM outbox WHERE version = 2")
			b := o.Binary(t)
			o.expect("1 2")
			o.await("1", "SELECT count(*) FROM outbox WHERE published_at IS NULL")

			commit(version("b", 3))
			o.followFix(o.halts(b))
			o.Relay(t)
			o.expect("1 2 2 3")
		})
	}
}

func TestUniqueIndexIsDroppedUnderAPollingRelay(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "polling", "id uuid PRIMARY KEY, version int")
	b := o.Binary(t)
	o.exec(version("a", 1))
	o.Settled(t)

	o.exec("ALTER TABLE outbox DROP CONSTRAINT outbox_pkey, ADD PRIMARY KEY (id, version)", version("a", 2))
	o.Settled(t) // an id may repeat once its earlier row is published
	o.exec(version("a", 3) + version("a", 4))
	o.halts(b)
	o.expect("1 2")
	o.await("2", "SELECT count(published_at) FROM outbox")
}

// REINDEX CONCURRENTLY replaces the index on which the session relies.
func TestUniqueIndexIsRebuiltUnderAPollingRelay(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "polling", "id uuid PRIMARY KEY, version int")
	o.Relay(t)
	o.exec(version("a", 1))
	o.Settled(t)
	o.exec("REINDEX INDEX CONCURRENTLY outbox_pkey", version("b", 2))
	o.expect("1 2")
	o.Settled(t)
}

func TestStreamPublishesRowsThatShareAnID(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "wal", versionedID)
	b := o.Binary(t)
	fixture.Await(t, "the relay streams", func() bool { return strings.Contains(b.Log(), `"msg":"streaming"`) })

	o.exec(version("a", 1) + version("a", 2))
	o.expect("1 2")
	o.Settled(t)
	b.Stop(t)
	var entry struct{ Remedy string }
	if err := json.Unmarshal([]byte(regexp.MustCompile(`.*"ERROR","msg":"`+sharedID+".*").FindString(b.Log())), &entry); err != nil {
		t.Fatalf("no error was logged:\n%s", b.Log())
	}

	o.exec(version("a", 3), version("a", 4)) // only the slot has these, and without the new column
	fixture.Contains(t, entry.Remedy, "if the relay streams, let it catch up")
	o.followFix(entry.Remedy, func() {
		r := o.Relay(t)
		o.Confirmed(t)
		r.Stop(t)
	})

	o.Relay(t)
	o.exec(version("a", 5))
	o.expect("1 2 3 4 5")
}

// The slot holds inserts from before the fix, which lack the new column.
func TestFixForSharedRowIDsWithRowsInTheSlot(t *testing.T) {
	inBothModes(t, func(t *testing.T, mode string) {
		o := newOutbox(t, "wal", versionedID)
		r := o.Relay(t)
		r.Await(t, "msg=streaming")
		r.Stop(t)
		o.exec(version("a", 1), version("a", 2))
		o.Setenv("RELAY_MODE", "polling")
		o.followFix(o.halts(o.Binary(t)))
		if mode == "polling" {
			r = o.Relay(t)
			o.Settled(t)
			r.Stop(t)
		}

		o.Setenv("RELAY_MODE", "wal")
		o.Relay(t).Await(t, "msg=streaming")
		o.exec(version("a", 3))
		o.expect("1 2 3")
		o.Settled(t)
		o.awaitDeadLetters("")
	})
}

func TestSharedRowIDWithKeep(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "wal", versionedID, "RELAY_AFTER_PUBLISH=keep", "RELAY_EXISTING_ROWS=skip")
	o.exec(version("a", 1), version("a", 2))
	if f := o.uniqueFinding(); f.Status != "warn" {
		t.Errorf("doctor reports %+v", f)
	}
}

// The row id alone would also select the row of another event.
func TestDiscardStatementMarksOnlyItsEvent(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "polling", "id int, created_at timestamptz NOT NULL DEFAULT clock_timestamp(), PRIMARY KEY (id, created_at)", "RELAY_ON_POISON=halt")
	o.exec("ALTER TABLE outbox ALTER id SET DEFAULT 1", poison("a", 1))
	b := o.Binary(t)
	b.Code(t)
	o.exec(insert("b", 2), regexp.MustCompile(`UPDATE .*`).FindString(b.Log()))
	o.await("1", "SELECT string_agg(payload::text, ' ') FROM outbox WHERE published_at IS NOT NULL")
}
