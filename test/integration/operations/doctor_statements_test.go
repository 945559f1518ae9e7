package operations

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/test/integration/fixture"
)

// cure is a finding whose printed statements must end it. Unlike a mistake, it needs no server of its
// own, and may come with other findings.
type cure struct {
	name        string
	partitioned bool     // the outbox has daily partitions
	setup       []string // NAME=value, or a walrelay command for an administrator; applied in order before the role is created
	env         []string // NAME=value, set after the role is created
	sql         string   // {role}, {pub} and {db} are replaced
	check, text string   // of the finding
	fix         string   // a part of its fix
	prose       string   // matches a statement inside an instruction
	from, until int      // major versions; 0 is unbounded
}

const (
	readd     = "ALTER PUBLICATION {pub} DROP TABLE outbox; ALTER PUBLICATION {pub} ADD TABLE outbox "
	generated = "ALTER TABLE outbox ADD shop text GENERATED ALWAYS AS (payload ->> 'shop') STORED; "
	frozen    = `CREATE FUNCTION frozen() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'events are final'; END $$;
		CREATE TRIGGER frozen BEFORE UPDATE ON outbox FOR EACH ROW EXECUTE FUNCTION frozen()`
	noIndexes = `DO $$ DECLARE name text; BEGIN
		FOR name IN SELECT conname FROM pg_constraint WHERE conrelid = 'outbox'::regclass AND contype IN ('p', 'u') LOOP
			EXECUTE format('ALTER TABLE outbox DROP CONSTRAINT %I', name); END LOOP;
		FOR name IN SELECT indexrelid::regclass FROM pg_index WHERE indrelid = 'outbox'::regclass LOOP EXECUTE 'DROP INDEX ' || name; END LOOP; END $$; `
	alterSlot = `ALTER_REPLICATION_SLOT .*\)`
	// Only the integer id identifies a row.
	noEventID  = "DROP TABLE outbox_dead_letter; ALTER TABLE outbox DROP event_id; "
	allTables  = "DROP PUBLICATION {pub}; CREATE PUBLICATION {pub} FOR ALL TABLES WITH (publish = 'insert')"
	otherTable = "CREATE TABLE other (id int PRIMARY KEY); ALTER PUBLICATION {pub} ADD TABLE other; "
)

var (
	messageSettings = []string{"RELAY_AFTER_PUBLISH=keep", "RELAY_KEEP_DEAD_LETTERS=true", "REPLICATION_MESSAGE_PREFIX=outbox"}
	emitFunction    = append(slices.Clone(messageSettings), "migrate up")
)

var cures = []cure{
	{name: "no CONNECT", sql: "REVOKE CONNECT ON DATABASE {db} FROM PUBLIC, {role}", check: "connection", text: "may not connect"},
	{name: "no index on the row id", partitioned: true, sql: noIndexes, check: "table", text: "has no index"},
	{name: "no polling index", sql: noIndexes + "CREATE INDEX ON outbox (id)", check: "index", text: "no index covers"},
	{name: "no polling index", partitioned: true, sql: noIndexes + "CREATE INDEX ON outbox (id)", check: "index", text: "no index covers"},
	{name: "no row id", partitioned: true, env: []string{"OUTBOX_COLUMN_ID=row_id"}, check: "table", text: "row_id"},
	{name: "no SELECT", sql: "REVOKE SELECT ON outbox FROM {role}", check: "rights", text: "lacks SELECT"},
	{name: "no DELETE", env: []string{"RELAY_AFTER_PUBLISH=delete"}, check: "rights", text: "lacks DELETE"},
	{name: "no access to dead letters", sql: "REVOKE ALL ON outbox_dead_letter FROM {role}", check: "dead letters", text: "lacks"},
	{name: "unused dead letters", env: []string{"RELAY_ON_POISON=halt"}, check: "dead letters", text: "cannot read",
		sql: `INSERT INTO outbox_dead_letter (id, event_id, aggregate_type, aggregate_id, event_type, created_at, letter_reason, letter_done_at)
			SELECT id, event_id, aggregate_type, aggregate_id, event_type, created_at, 'poison', now() FROM outbox; REVOKE ALL ON outbox_dead_letter FROM {role}`},
	{name: "a restrictive policy", check: "row security", text: "hides rows",
		sql: "ALTER TABLE outbox ENABLE ROW LEVEL SECURITY; CREATE POLICY tenant ON outbox AS RESTRICTIVE USING (aggregate_id = 'a')"},
	{name: "a policy with the relay's name", check: "row security", text: "hides rows",
		sql: "ALTER TABLE outbox ENABLE ROW LEVEL SECURITY; CREATE POLICY walrelay ON outbox FOR SELECT USING (true)"},
	{name: "another owner", partitioned: true, env: []string{"OUTBOX_RETENTION=24h"}, check: "retention", text: "requires ownership",
		sql: "CREATE ROLE {role}_owner; ALTER TABLE outbox OWNER TO {role}_owner; GRANT DELETE ON outbox TO {role}"},
	{name: "a trigger", partitioned: true, sql: frozen, check: "triggers", text: "events are final"},
	{name: "no replica identity", partitioned: true, check: "triggers", text: "replica identity",
		sql: noIndexes + "CREATE INDEX ON outbox (id); CREATE PUBLICATION other FOR TABLE outbox"},
	{name: "a generated column in the replica identity", from: 18, check: "triggers", text: "Replica identity", fix: `generated column "shop"`,
		sql: generated + "ALTER TABLE outbox REPLICA IDENTITY FULL; CREATE PUBLICATION other FOR ALL TABLES"},
	{name: "a generated column in the replica identity", partitioned: true, from: 18, check: "triggers", text: "Replica identity", fix: `generated column "shop"`,
		sql: generated + `CREATE PUBLICATION other FOR ALL TABLES;
			DO $$ BEGIN EXECUTE (SELECT format('ALTER TABLE %s REPLICA IDENTITY FULL', tableoid::regclass) FROM outbox); END $$`},
	{name: "unlogged", sql: "DROP PUBLICATION {pub}; ALTER TABLE outbox SET UNLOGGED", check: "table", text: "is unlogged"},
	{name: "unlogged", partitioned: true, check: "publication", text: "is unlogged",
		sql: "CREATE UNLOGGED TABLE outbox_2001 PARTITION OF outbox FOR VALUES FROM ('2001-01-01') TO ('2001-01-02')"},
	{name: "no publication", sql: "DROP PUBLICATION {pub}", check: "publication"},
	{name: "updates are published", sql: "ALTER PUBLICATION {pub} SET (publish = 'insert, update')", check: "publication"},
	{name: "partitions under their own names", partitioned: true, sql: "ALTER PUBLICATION {pub} SET (publish_via_partition_root = false)", check: "publication"},
	{name: "an empty publication", partitioned: true, sql: "DROP PUBLICATION {pub}; CREATE PUBLICATION {pub} WITH (publish = 'insert')", check: "publication"},
	{name: "a generated column", from: 18, env: []string{"OUTBOX_COLUMN_PARTITION_KEY=shop"}, sql: generated, check: "publication"},
	{name: "a generated column and a column list", from: 18, env: []string{"OUTBOX_COLUMN_PARTITION_KEY=shop"}, sql: generated + readd + "(id)",
		check: "publication"},
	{name: "a nullable creation time", sql: noEventID + "ALTER TABLE outbox ALTER created_at DROP NOT NULL", env: []string{"OUTBOX_COLUMN_EVENT_ID=-"},
		check: "row ids"},
	{name: "row security and a snapshot", env: []string{"RELAY_AFTER_PUBLISH=keep", "RELAY_EXISTING_ROWS=publish"}, check: "snapshot", text: "could hide rows",
		sql: "ALTER TABLE outbox DROP published_at, ENABLE ROW LEVEL SECURITY"},
	{name: "all tables and keep", from: 19, env: []string{"RELAY_AFTER_PUBLISH=keep"}, sql: allTables, check: "publication", text: "EXCEPT"},
	{name: "an emit function without a prefix", setup: emitFunction, env: []string{"REPLICATION_MESSAGE_PREFIX="}, check: "messages", prose: "DROP FUNCTION .*"},
	{name: "an emit function with another prefix", setup: emitFunction, env: []string{"REPLICATION_MESSAGE_PREFIX=other"}, check: "emit function",
		text: "instead of", prose: "DROP FUNCTION .*"},
	{name: "recorded messages", setup: append(slices.Clone(messageSettings), "slot create --yes"), env: []string{"REPLICATION_MESSAGE_PREFIX="}, check: "messages",
		text: "would skip"},
	{name: "messages and another table", setup: messageSettings,
		sql: otherTable + "ALTER PUBLICATION {pub} SET (publish = 'insert, update')", check: "publication",
		text: "includes other tables"},
	{name: "messages and all tables", setup: messageSettings, sql: allTables, check: "publication", text: "includes other tables"},
	{name: "no failover slot", from: 17, setup: []string{"REPLICATION_FAILOVER=false", "slot create --yes"}, env: []string{"REPLICATION_FAILOVER=true"},
		check: "failover", prose: alterSlot},
	{name: "an unwanted failover slot", from: 17, setup: []string{"REPLICATION_FAILOVER=true", "slot create --yes"}, env: []string{"REPLICATION_FAILOVER=false"},
		check: "failover", prose: alterSlot},
	{name: "messages without a failover slot", from: 17, setup: append(slices.Clone(messageSettings), "REPLICATION_FAILOVER=false", "slot create --yes"),
		check: "message failover", prose: alterSlot},
}

func TestPrintedStatementsEndTheirFinding(t *testing.T) {
	t.Parallel()
	for _, c := range cures {
		if c.partitioned {
			c.name += " in a partitioned table"
		}
		t.Run(c.name, func(t *testing.T) { t.Parallel(); c.test(t) })
	}
}

func TestDoctorDoesNotAdviseMembershipInASuperuser(t *testing.T) {
	t.Parallel()
	c := cure{partitioned: true, env: []string{"OUTBOX_RETENTION=24h"}, sql: "GRANT DELETE ON outbox TO {role}", check: "retention"}
	f := c.prepare(t)
	if found := c.findings(t, f); len(found) != 1 || len(found[0].Fix) != 1 || !strings.Contains(found[0].Fix[0].Text, "its owner is a superuser") {
		t.Errorf("with daily partitions: %+v", found)
	}

	// The relay leaves partitions with other names alone, and deletes their rows individually.
	f.DB.Exec(t, `DO $$ DECLARE name text; BEGIN FOR name IN SELECT inhrelid::regclass FROM pg_inherits WHERE inhparent = 'outbox'::regclass LOOP
		EXECUTE format('ALTER TABLE %s RENAME TO own_%1$s', name); END LOOP; END $$`)
	if found := c.findings(t, f); len(found) != 0 {
		t.Errorf("with other partitions: %+v", found)
	}
}

// prepare returns a deployment that has the problem, and in which doctor uses the relay's role.
func (c cure) prepare(t *testing.T) *fixture.Fixture {
	var opts []fixture.Option
	if c.partitioned {
		opts = append(opts, fixture.Partitioned())
	}

	f := fixture.New(t, opts...)
	major, _ := strconv.Atoi(f.DB.Text(t, "SELECT current_setting('server_version_num')::int / 10000"))
	if major < c.from || c.until != 0 && major > c.until {
		t.Skipf("not on PostgreSQL %d", major)
	}

	for _, step := range c.setup {
		if name, value, ok := strings.Cut(step, "="); ok {
			f.Setenv(name, value)
		} else if b := fixture.Command(t, f.Environ(), strings.Fields(step)...); b.Code(t) != 0 {
			t.Fatal(b.Log())
		}
	}

	names := strings.NewReplacer("{role}", f.UseRelayRole(t), "{pub}", f.DB.Name, "{db}", f.DB.Name)
	f.DB.Exec(t, names.Replace("INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '1', 'OrderCreated', '{}'); "+c.sql))
	for _, setting := range c.env {
		name, value, _ := strings.Cut(setting, "=")
		f.Setenv(name, value)
	}
	return f
}

// findings returns the warnings, failures and open checklist items that match.
func (c cure) findings(t *testing.T, f *fixture.Fixture) []fixture.Finding {
	return slices.DeleteFunc(withChecklist(t, f), func(found fixture.Finding) bool {
		return found.Check != c.check || !slices.Contains([]string{"warn", "fail", "todo"}, found.Status) || !strings.Contains(found.Text, c.text)
	})
}

// withChecklist returns doctor's findings, followed by the open items of its checklist.
func withChecklist(t *testing.T, f *fixture.Fixture) []fixture.Finding {
	b := fixture.Command(t, f.Environ(), "doctor", "--json")
	b.Code(t)
	out := b.Log()
	var report struct{ Findings, Checklist []fixture.Finding }
	if err := json.NewDecoder(strings.NewReader(out[max(0, strings.Index(out, "{\n")):])).Decode(&report); err != nil {
		t.Fatalf("%v:\n%s", err, out)
	}
	return append(report.Findings, report.Checklist...)
}

func (c cure) test(t *testing.T) {
	f := c.prepare(t)
	found := c.findings(t, f)
	if len(found) != 1 {
		t.Fatalf("want one finding of %q with %q: %+v", c.check, c.text, f.Doctor(t))
	}
	fixture.Contains(t, fmt.Sprint(found[0].Fix), c.fix)

	for _, step := range found[0].Fix {
		if step.How == "sql" {
			f.DB.Exec(t, step.Text)
		} else if statement := regexp.MustCompile(c.prose).FindString(step.Text); statement != "" {
			execute(t, f, statement, strings.Contains(step.Text, "replication=database"))
		}
	}

	if left := c.findings(t, f); len(left) > 0 {
		t.Errorf("after %+v: %+v", found[0].Fix, left)
	}
}

// execute runs a statement as a superuser, on a replication connection if the instruction asks for one.
func execute(t *testing.T, f *fixture.Fixture, statement string, replication bool) {
	if !replication {
		f.DB.Exec(t, statement)
		return
	}

	conn, err := pgconn.Connect(t.Context(), f.DB.URL()+"&replication=database")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	if _, err := conn.Exec(t.Context(), statement).ReadAll(); err != nil {
		t.Fatalf("%s: %v", statement, err)
	}
}

// No statement can make PostgreSQL stream such a column, so doctor names the cause and the setting.
func TestDoctorExplainsAGeneratedColumnThatCannotBeStreamed(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]cure{"stored": {until: 17, sql: generated}, "virtual": {from: 18, sql: strings.Replace(generated, "STORED", "VIRTUAL", 1)}} {
		t.Run(name, func(t *testing.T) {
			c.env = []string{"OUTBOX_COLUMN_PARTITION_KEY=shop"}
			c.check = "publication"
			f := c.prepare(t)
			found := c.findings(t, f)
			if len(found) != 1 || !strings.Contains(found[0].Text, "omits generated columns") || len(found[0].Fix) != 1 || found[0].Fix[0].How != "do" {
				t.Fatalf("got %+v", found)
			}

			f.Setenv("OUTBOX_COLUMN_PARTITION_KEY", "payload.shop")
			if left := c.findings(t, f); len(left) > 0 {
				t.Errorf("with the JSON field: %+v", left)
			}
		})
	}
}
