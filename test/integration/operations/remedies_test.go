package operations

import (
	"cmp"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

// breakage is a problem that arises while events are waiting, and the steps of its printed remedy.
type breakage struct {
	name     string
	since    int              // the oldest major version of PostgreSQL
	options  []fixture.Option // of the database
	columns  string           // of the application's own table, besides those of the event
	settings []string         // NAME=value
	unused   bool             // no relay has run yet
	recovers bool             // the remedy includes slot recover
	prepare  func(*operator)  // before the first relay

	before, after string   // SQL before and after the events are written; {db} also names the slot and the publication
	change        []string // settings that change then

	command string // prints the remedy; "run" by default
	problem string // the text that precedes the remedy
	follow  func(*operator)

	more     []string        // the keys of further events that must reach Kafka
	discards bool            // the remedy discards the large event
	finally  func(*operator) // further checks
}

const (
	keepRows    = "RELAY_AFTER_PUBLISH=keep RELAY_KEEP_DEAD_LETTERS=true"
	statusMarks = "OUTBOX_PENDING=status=NEW OUTBOX_PUBLISHED=status=SENT"

	randomID    = "id uuid PRIMARY KEY DEFAULT gen_random_uuid()"
	withTimes   = ", created_at timestamptz NOT NULL DEFAULT clock_timestamp(), published_at timestamptz"
	versionedID = "id uuid DEFAULT gen_random_uuid(), version serial, PRIMARY KEY (id, version)" + withTimes
	listOutbox  = "ALTER PUBLICATION {db} SET TABLE outbox "
)

func paste(o *operator) { o.paste() }

func insertEvent(key, payload string) string {
	return fmt.Sprintf("INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '%s', 'Created', %s);", key, payload)
}

// resetStatus is a breakage with two remedies. The event "old" has been published, and is pending again by its status.
// That stops a relay only if the last leader has not stored its pending condition, as releases up to 0.8.0 do not.
func resetStatus(name string, follow func(*operator), more ...string) breakage {
	return breakage{
		name: name, columns: randomID + ", status text DEFAULT 'NEW'", settings: strings.Fields(statusMarks),
		prepare: func(o *operator) {
			o.unread = "walrelay migrate mark --retention 24h"
			o.command()
		},
		before: "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, status, published_at) VALUES ('Order', 'old', 'Created', 'SENT', now())",
		after: "UPDATE outbox SET status = 'NEW'; " +
			"UPDATE walrelay_state SET snapshot = (snapshot::jsonb - 'pending' - 'mark_column')::text WHERE shard = " + staterow.Settings,
		change:  []string{"RELAY_MODE=polling"},
		problem: "would be published again", follow: follow, more: more,
	}
}

var breakages = []breakage{
	// Columns and indexes.
	{name: "no index", after: "ALTER TABLE outbox DROP CONSTRAINT outbox_pkey, DROP CONSTRAINT outbox_event_id_key", problem: "has no index", follow: paste},
	{name: "no row id", columns: "id text" + withTimes, unused: true, settings: []string{"OUTBOX_COLUMN_ID=row_id", "RELAY_EXISTING_ROWS=publish"},
		command: "migrate up", problem: `has no column "row_id"`, follow: func(o *operator) {
			o.paste()
			o.set()
			o.Walrelay(o.t, 0, "migrate", "up")
			o.Grant(o.t)
		}},
	{name: "ids are not unique", columns: versionedID, command: "doctor", problem: "no unique index or sequence", follow: paste},
	{name: "rows share an id", columns: versionedID, settings: []string{"RELAY_MODE=polling"}, after: "UPDATE outbox SET id = md5('')::uuid",
		problem: "several pending rows", follow: func(o *operator) { o.paste(); o.paste(); o.set(); o.command() },
		finally: func(o *operator) {
			if out, err := o.psql(o.pasted[1]); err == nil || !strings.Contains(string(out), "dead letters are waiting") {
				o.t.Errorf("the remedy must not drop a table with a waiting dead letter: %v: %s", err, out)
			}
		}},
	{name: "ids can be reused", columns: "id bigserial PRIMARY KEY, published_at timestamptz",
		command: "doctor", problem: "only the integer", follow: func(o *operator) { o.paste(); o.set() }},
	{name: "no column to mark", columns: randomID, settings: strings.Fields(keepRows), change: []string{"RELAY_AFTER_PUBLISH=mark"},
		problem: "to mark rows with", follow: (*operator).command},

	// Publications and replica identities.
	{name: "inserts are not published", before: "ALTER PUBLICATION {db} SET (publish = 'update')", problem: "does not publish inserts", follow: paste},
	{name: "the table is not published", before: "ALTER PUBLICATION {db} DROP TABLE outbox", problem: "does not publish table", follow: paste},
	{name: "the publication is dropped", after: "DROP PUBLICATION {db}", problem: "does not exist", follow: func(o *operator) {
		o.paste()
		fixture.Contains(o.t, o.unread, "run walrelay doctor")
		if output, _ := o.output("doctor"); o.major() < 18 {
			o.unread = remedyIn(o.t, output, "is older than publication")
			o.paste()
		}
	}},
	{name: "a column list", since: 15, before: listOutbox + "(id, event_id, aggregate_id) WHERE (starts_with(aggregate_id, ''))",
		problem: "omits columns", follow: paste},
	{name: "a row filter", since: 15, after: listOutbox + "WHERE (aggregate_id <> '')", command: "doctor", problem: "to remove the filter", follow: paste},
	{name: "a publication of all tables", columns: randomID, settings: strings.Fields(keepRows),
		prepare: func(o *operator) { o.DB.Exec(o.t, "CREATE PUBLICATION "+o.DB.Name+" FOR ALL TABLES") },
		command: "migrate mark", problem: "sends more than the inserts", follow: paste},
	{name: "no replica identity", after: "ALTER TABLE outbox REPLICA IDENTITY NOTHING; CREATE PUBLICATION other FOR TABLE outbox",
		problem: "a publication sends the table's updates", follow: paste},

	// Slots.
	{name: "an unusable slot", unused: true, before: "SELECT pg_create_logical_replication_slot('{db}', 'pgoutput', false, true)",
		problem: "two_phase", follow: paste},
	{name: "another name for the slot", settings: strings.Fields(keepRows), change: []string{"REPLICATION_SLOT={db}_2"},
		problem: "which is intact", follow: paste},
	{name: "the slot is dropped with keep", settings: strings.Fields(keepRows), after: "SELECT pg_drop_replication_slot('{db}')",
		recovers: true, problem: "run walrelay slot recover", follow: (*operator).command},
	{name: "undecodable WAL with keep", options: []fixture.Option{fixture.Encoded("WIN1252"), fixture.Payload("text")}, settings: strings.Fields(keepRows),
		before:   insertEvent("undecodable", `E'\x81'`) + insertEvent("neighbour", "'{}'"),
		recovers: true, problem: "stop the relays and run", more: []string{"undecodable", "neighbour"}, follow: func(o *operator) {
			o.command()
			o.DB.Exec(o.t, "UPDATE outbox SET payload = '{}' WHERE aggregate_id = 'undecodable'")
			o.command()
		}},

	// Rows.
	{name: "a halt", settings: []string{"RELAY_ON_POISON=halt"}, problem: "or discard the event", follow: paste, discards: true},
	{name: "a halt without a column to mark", columns: randomID, settings: []string{"RELAY_ON_POISON=halt", "RELAY_AFTER_PUBLISH=delete"},
		problem: "or discard the event", follow: paste, discards: true},
	{name: "a malformed state", after: "UPDATE walrelay_state SET snapshot = 'edited' WHERE shard = " + staterow.SlotRecord,
		problem: "is malformed", follow: paste},
	{name: "a zero time", settings: []string{"RELAY_MODE=polling"}, after: "UPDATE outbox SET published_at = '-infinity'",
		command: "doctor", problem: "with a zero time", follow: paste},
	resetStatus("a status is reset to send again", paste, "old"),
	resetStatus("a status is reset by mistake", (*operator).set),
}

// Operators paste what the program prints. After each remedy the problem is gone, and every event that was
// waiting is on Kafka, except for one that is too large, which is a dead letter.
func TestRemediesWorkAsPrinted(t *testing.T) {
	if _, err := exec.LookPath("psql"); err != nil {
		harness.Skip(t, t.Name(), "psql is not on the PATH")
	}

	t.Parallel()
	for _, c := range breakages {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			o := c.install(t)
			c.happen(o)
			output, _ := o.output(cmp.Or(c.command, "run"))
			o.unread = remedyIn(t, output, c.problem)
			c.follow(o)
			c.verify(o)
		})
	}
}

func (b breakage) install(t *testing.T) *operator {
	options := append(slices.Clone(b.options), fixture.Set("KAFKA_TOPIC_PARTITIONS", "1"), fixture.Set("POLLING_INTERVAL", "50ms"))
	if b.columns != "" {
		options = append(options, fixture.Bare(), fixture.Set("OUTBOX_COLUMN_EVENT_ID", "-"))
	}

	o := &operator{Fixture: fixture.New(t, options...), t: t}
	if o.major() < b.since {
		t.Skipf("requires PostgreSQL %d", b.since)
	}

	o.configure(b.settings)
	if b.columns != "" {
		o.DB.Exec(t, "CREATE TABLE outbox ("+b.columns+", aggregate_type text, aggregate_id text, event_type text, payload jsonb)")
	}
	if b.prepare != nil {
		b.prepare(o)
	}
	if b.command == "migrate up" {
		return o
	}
	if b.columns != "" {
		o.Walrelay(t, 0, "migrate", "up")
	}

	o.Grant(t)
	if !b.unused {
		relay := o.relay()
		if b.recovers {
			o.AwaitHorizon(t, "SELECT 0")
		}
		relay.Stop(t)
		o.awaitIdleSlots()
	}
	return o
}

func (o *operator) configure(settings []string) {
	for _, setting := range settings {
		name, value, _ := strings.Cut(strings.ReplaceAll(setting, "{db}", o.DB.Name), "=")
		o.Setenv(name, value)
	}
}

func (b breakage) happen(o *operator) {
	large := `'"` + strings.Repeat("x", 1100_000) + `"'`
	for _, sql := range []string{b.before, insertEvent("first", "'{}'"), insertEvent("large", large), insertEvent("last", "'{}'"), b.after} {
		if sql != "" {
			o.DB.Exec(o.t, strings.ReplaceAll(sql, "{db}", o.DB.Name))
		}
	}
	o.configure(b.change)
}

var nextFinding = regexp.MustCompile(`(?m)^(ok|warn|fail|skip|todo) `)

// remedyIn returns the output from the last mention of the problem, which for a relay is its error at exit, to doctor's next finding.
func remedyIn(t *testing.T, output, problem string) string {
	t.Helper()
	at := strings.LastIndex(output, problem)
	if at < 0 {
		t.Fatalf("%q is not reported:\n%s", problem, output)
	}
	return nextFinding.Split(output[at:], 2)[0]
}

func (b breakage) verify(o *operator) {
	t := o.t
	relay := o.relay()
	o.DB.Exec(t, insertEvent("later", "'{}'"))
	want := slices.Sorted(slices.Values(append([]string{"first", "last", "later"}, b.more...)))
	var got []string
	_, err := o.Consumer(t).Until(fixture.Within(t, fixture.Limit), func(all []*kgo.Record) bool {
		got = got[:0]
		for _, r := range all {
			got = append(got, string(r.Key))
		}
		slices.Sort(got)
		got = slices.Compact(got) // an event may have been in flight when the relay exited
		return !slices.ContainsFunc(want, func(key string) bool { return !slices.Contains(got, key) })
	})
	if !slices.Equal(got, want) {
		t.Fatalf("Kafka has %q, want %q (%v)", got, want, err)
	}
	if !b.discards {
		o.await("large", "SELECT coalesce(string_agg(aggregate_id, ' '), '') FROM outbox_dead_letter WHERE letter_done_at IS NULL")
	}

	relay.Stop(t)
	if output, code := o.output("doctor"); code != 0 || b.command == "doctor" && strings.Contains(output, b.problem) {
		t.Errorf("afterwards doctor exits with %d:\n%s", code, output)
	}
	if b.command == "migrate mark" && strings.Contains(o.Walrelay(t, 0, "migrate", "mark", "--print"), b.problem) {
		t.Errorf("migrate mark still reports %q", b.problem)
	}
	if b.finally != nil {
		b.finally(o)
	}
}
