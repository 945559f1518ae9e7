// The files inbox*_test.go test walrelay inbox, in a database without an outbox and without Kafka.

package deadletter

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"walrelay/migrations"
	"walrelay/outbox"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// consumerDB is a consumer's database, as a role with the documented grants sees it.
type consumerDB struct {
	*harness.Database
	role fixture.Role
}

func installInbox(t *testing.T, db *harness.Database, table outbox.Table) {
	t.Helper()
	sql, err := migrations.Inbox(table)
	if err != nil {
		t.Fatal(err)
	}
	db.Exec(t, sql)
}

// newConsumerDB runs setup and installs the inbox.
func newConsumerDB(t *testing.T, setup string) consumerDB {
	t.Helper()
	db := harness.Postgres(t).Database(t)
	db.Exec(t, setup)
	installInbox(t, db, outbox.Table{Schema: "public", Name: "inbox"})
	return consumerDB{db, fixture.InboxRole(t, db, "billing")}
}

// withFailedEvents has a key with three events, of which the first is an hour old, and four other events.
func withFailedEvents(t *testing.T) consumerDB {
	t.Helper()
	db := newConsumerDB(t, "")
	const blocked = "ERROR: event x is blocked: an earlier event of its key is dead-lettered in row 1"
	db.Exec(t, `SELECT inbox_set_aside(c, id, topic, key, payload::bytea, '{"h": "v"}', reason) FROM (VALUES
			('billing', 'a1', 'orders', 'a', '{"total": "a lot"}', E'not a\n\x1bnumber'),
			('billing', 'a2', 'orders', 'a', NULL, '`+blocked+`'),
			('billing', 'a3', 'orders', 'a', NULL, 'waits'),
			('billing', 'a1', 'refunds', 'a', NULL, 'no such order'),
			('billing', 'n1', 'orders', NULL, '\x00ff', 'binary'),
			('billing', 'n2', 'orders', NULL, NULL, 'binary'),
			('mail', 'a1', 'orders', 'a', NULL, 'timeout')) v (c, id, topic, key, payload, reason);
		UPDATE inbox_dead_letter SET set_aside_at = now() - interval '1 hour' WHERE id = 1`)
	return db
}

func (db consumerDB) start(t *testing.T, args ...string) *fixture.Binary {
	t.Helper()
	return fixture.Command(t, []string{"DATABASE_URL=" + db.role.URL}, append([]string{"inbox"}, args...)...)
}

var timeOfDay = regexp.MustCompile(`\d{4}-\d\d-\d\d[ T]\d\d:\d\d(:[\d.]+Z?)?`)

// inbox runs a subcommand that must exit with code, and returns its output with TIME in place of each time.
func (db consumerDB) inbox(t *testing.T, code int, args ...string) string {
	t.Helper()
	command := db.start(t, args...)
	if got := command.Code(t); got != code {
		t.Fatalf("walrelay inbox %v: exit code %d, want %d", args, got, code)
	}
	return timeOfDay.ReplaceAllString(command.Log(), "TIME")
}

// summary runs a subcommand with --json, and returns each line as event_id<behind+blocks.
func (db consumerDB) summary(t *testing.T, code int, args ...string) string {
	t.Helper()
	var all []string
	for line := range strings.Lines(db.inbox(t, code, append(args, "--json")...)) {
		var e struct {
			EventID string `json:"event_id"`
			Behind  string
			Blocks  int
		}
		if err := json.Unmarshal([]byte(line), &e); err != nil {
			t.Fatal(err)
		}
		all = append(all, fmt.Sprintf("%s<%s+%d", e.EventID, e.Behind, e.Blocks))
	}
	return strings.Join(all, " ")
}

// followAdvice runs the SQL in a command's output as the owner.
func (db consumerDB) followAdvice(t *testing.T, output string) {
	t.Helper()
	_, sql, found := strings.Cut(output, "\n    ")
	if !found {
		t.Fatalf("no SQL in:\n%s", output)
	}
	db.Exec(t, sql)
}

const storedIDs = `SELECT string_agg(event_id, ' ' ORDER BY id) FROM inbox_dead_letter`

func equal(t *testing.T, got, want string) {
	t.Helper()
	if got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

func TestInboxListShowsBlockedKeys(t *testing.T) {
	t.Parallel()
	db := withFailedEvents(t)
	const want = `SINCE (UTC)       CONSUMER  KEY  REASON  TOPIC    RETRIES  BLOCKS  EVENT ID
TIME  billing   a    error   orders   0        2       a1
  not a \x1bnumber
TIME  billing   a    error   refunds  0        -       a1#from:refunds
  no such order
TIME  billing   -    error   orders   0        -       n1
  binary
TIME  billing   -    error   orders   0        -       n2
TIME  mail      a    error   orders   0        -       a1
  timeout

7 events of 5 keys, the oldest since TIME UTC (1 h ago)
Details: walrelay inbox show <event id>. After you fix the cause, the consumer's next retry handles them.
`
	equal(t, db.inbox(t, 0, "list"), want)
	equal(t, db.inbox(t, 0, "list", "--limit=0"), want)
	fixture.Contains(t, db.inbox(t, 0, "list", "--limit=1"), "7 events of 5 keys", "These are the first 1;")
	fixture.Contains(t, db.inbox(t, 0, "list", "--events", "--limit=6"), "blocked  orders   -        -       a3\n", "These are the first 6;")
	equal(t, db.inbox(t, 0, "list", "--consumer=mail", "--json"), `{"letter":8,"consumer":"mail","event_id":"a1","topic":"orders","key":"a",`+
		`"reason":"poison","error":"timeout","attempts":1,"held_at":"TIME","blocks":0}`+"\n")

	for flags, want := range map[string]string{
		"--consumer=billing --topic=orders --key=a --events": "a1<+2 a2<a1+0 a3<a1+0",
		"--events --limit=2":                   "a1<+2 a2<a1+0",
		"--event-id=a3 --event-id=n2":          "a1<+2 n2<+0",
		"--event-id=a3 --event-id=n2 --events": "a3<a1+0 n2<+0",
		"--since=30m --key=a --events":         "a2<a1+0 a3<a1+0 a1#from:refunds<+0 a1<+0",
		"--until=30m --events":                 "a1<+2",
		"--key=":                               "",
	} {
		equal(t, db.summary(t, 0, strings.Fields("list "+flags)...), want)
	}
}

func TestInboxListAlertsWithTheMonitoringGrant(t *testing.T) {
	t.Parallel()
	db := withFailedEvents(t)
	db.role = fixture.InboxRole(t, db.Database, "monitoring")

	fixture.Contains(t, db.inbox(t, 1, "list", "--older-than=5m"), "3 events of 1 key")
	equal(t, db.summary(t, 1, "list", "--older-than=5m"), "a1<+2")
	equal(t, db.summary(t, 1, "list", "--older-than=0s", "--consumer=mail", "--events"), "a1<+0")
	equal(t, db.inbox(t, 0, "list", "--older-than=2h"), "no failed event matches\n")
	db.inbox(t, 2, "list", "--older-than=-1s")

	// The role can neither read payloads nor discard, until it gets what the errors advise.
	db.followAdvice(t, db.inbox(t, 1, "show", "n1"))
	db.inbox(t, 0, "show", "n1")
	db.followAdvice(t, db.inbox(t, 1, "discard", "--event-id=n1", "--yes"))
	db.inbox(t, 0, "discard", "--event-id=n1", "--yes")
}

func TestInboxShow(t *testing.T) {
	t.Parallel()
	db := withFailedEvents(t)
	equal(t, db.inbox(t, 0, "show", "a1", "--consumer=billing"), `consumer  billing
failed    since TIME UTC (1 h ago)
reason    error
error     not a\n\x1bnumber
retried   0 times
topic     orders
key       a
blocks    2 events

columns:
  headers  {"h": "v"}
  payload  {"total": "a lot"}

Next steps:
  fix the cause of the error; the consumer's next retry then handles it and the events that it blocks
  if no retry comes, check that the consumer runs and subscribes to the event's topic
  or discard it: walrelay inbox discard --consumer billing --event-id a1
`)
	equal(t, db.summary(t, 0, "show", "a1"), "a1<+2 a1<+0")
	fixture.Contains(t, db.inbox(t, 0, "show", "a3"), "payload  NULL", "See: walrelay inbox show --consumer billing a1\n")
	fixture.Contains(t, db.inbox(t, 0, "show", "n1", "--json"), `"columns":{"headers":"{\"h\": \"v\"}","payload":"\\x00ff"}`)
	fixture.Contains(t, db.inbox(t, 1, "show", "b1"), "event b1 is not among the failed events")
}

func TestInboxDiscard(t *testing.T) {
	t.Parallel()
	db := withFailedEvents(t)
	fixture.Contains(t, db.inbox(t, 2, "discard", "--yes"), "specify which events")
	fixture.Contains(t, db.inbox(t, 2, "discard", "--event-id=a1", "--yes"), "add --consumer with one or more of billing, mail")
	fixture.Contains(t, db.inbox(t, 2, "discard", "--event-id=a2"), "1 event would be discarded and never handled: add --yes")
	equal(t, db.inbox(t, 0, "discard", "--key=b", "--yes"), "no failed event matches\n")
	equal(t, db.inbox(t, 0, "discard", "--consumer=billing", "--limit=2", "--dry-run"), `TO DISCARD  REASON   TOPIC
1           blocked  orders
1           error    orders
1 event blocked by them would be handled afterwards.
`)
	equal(t, db.inbox(t, 0, "discard", "--consumer=mail", "--dry-run", "--json"), `{"reason":"poison","topic":"orders","rows":1}`+"\n")
	equal(t, db.Text(t, storedIDs), "a1 a2 a3 a1#from:refunds n1 n2 a1")

	fixture.Contains(t, db.inbox(t, 0, "discard", "--event-id=a3", "--yes", "--json"), `"behind":"a1","blocks":0,"outcome":"discarded"}`)
	equal(t, db.inbox(t, 0, "discard", "--consumer=billing", "--event-id=a1", "--yes"),
		"discarded  a1  key a\n1 event discarded, 1 unblocked for the consumer's next retry\n")
	equal(t, db.Text(t, storedIDs), "a2 a1#from:refunds n1 n2 a1")
	fixture.Contains(t, db.inbox(t, 0, "list"), "a2\n  no longer blocked: it waits for the consumer's next retry\n")

	// The consumer skips a redelivery of what was discarded, and nothing else.
	db.inbox(t, 0, "discard", "--topic=refunds", "--yes")
	conn := db.Connect(t)
	if _, err := conn.Exec(t.Context(), "BEGIN"); err != nil {
		t.Fatal(err)
	}

	var claims string
	err := conn.QueryRow(t.Context(), `SELECT string_agg(inbox_claim(c, id, topic, 'a')::text, ' ') FROM (VALUES ('billing', 'a1', 'orders'),
		('billing', 'a1', 'refunds'), ('billing', 'a2', 'orders'), ('billing', 'a3', 'orders'), ('mail', 'a1', 'orders')) v (c, id, topic)`).Scan(&claims)
	if err != nil {
		t.Fatal(err)
	}
	equal(t, claims, "false false true false true")
}

// Until the discard ends, the consumer must find the key blocked, or it would handle the events that are still to be discarded.
func TestInboxDiscardBesideARetry(t *testing.T) {
	t.Parallel()
	db := newConsumerDB(t, "")
	db.Exec(t, `INSERT INTO inbox_dead_letter (consumer, event_id, topic, key, reason)
		SELECT 'billing', 'e' || n, 'orders', CASE WHEN n <= 2001 THEN 'a' END, 'bug' FROM generate_series(1, 2002) n`)

	consumer := db.Connect(t)
	if _, err := consumer.Exec(t.Context(), `BEGIN; SELECT inbox_claim('billing', 'e2002', 'orders')`); err != nil {
		t.Fatal(err)
	}

	discard := db.start(t, "discard", "--topic=orders", "--yes")
	db.Eventually(fixture.Within(t, fixture.Limit), t, "1",
		fmt.Sprintf(`SELECT count(*) FROM pg_stat_activity WHERE %d = any(pg_blocking_pids(pid))`, consumer.PgConn().PID()))
	equal(t, db.Text(t, `SELECT event_id FROM inbox_next('billing')`), "e1")
	if _, err := consumer.Exec(t.Context(), `COMMIT`); err != nil {
		t.Fatal(err)
	}

	if code := discard.Code(t); code != 1 {
		t.Errorf("exit code %d, want 1", code)
	}
	fixture.Contains(t, discard.Log(), "gone       e2002  key -  it had already been handled or discarded\n2001 events discarded\n")
	equal(t, db.Text(t, storedIDs), "")
}

func TestInboxDiscardOfAnIDThatDoesNotFitTheTable(t *testing.T) {
	t.Parallel()
	db := newConsumerDB(t, `CREATE TABLE inbox (consumer text, event_id bigint, processed_at timestamptz, PRIMARY KEY (consumer, event_id))`)
	db.Exec(t, `SELECT inbox_set_aside('billing', id, 'orders', 'a', NULL, NULL, 'bug') FROM unnest(array['1', 'orders/0/7', '3']) id`)

	output := db.inbox(t, 1, "discard", "--key=a", "--yes")
	equal(t, db.Text(t, storedIDs), "1 orders/0/7 3")
	db.followAdvice(t, output)
	fixture.Contains(t, db.inbox(t, 0, "discard", "--key=a", "--yes"), "3 events discarded")
	equal(t, db.Text(t, storedIDs), "")
	equal(t, db.Text(t, `SELECT string_agg(event_id::text, ' ' ORDER BY event_id) FROM inbox`), "1 3")
}

func TestInboxDiscardReportsAFailingTrigger(t *testing.T) {
	t.Parallel()
	db := withFailedEvents(t)
	db.Exec(t, `CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN INSERT INTO public.missing VALUES (1); RETURN NEW; END$$;
		CREATE TRIGGER note BEFORE INSERT ON inbox FOR EACH ROW EXECUTE FUNCTION note()`)
	fixture.Contains(t, db.inbox(t, 1, "discard", "--event-id=n1", "--yes"), `relation "public.missing" does not exist`)
}

func TestInboxCommandsFindAnotherTable(t *testing.T) {
	t.Parallel()
	db := consumerDB{Database: harness.Postgres(t).Database(t)}
	db.role.URL = db.URL()
	fixture.Contains(t, db.inbox(t, 1, "list"), "has no inbox public.inbox: set DATABASE_URL to the consumer's database")

	db.Exec(t, `CREATE SCHEMA "My shop"`)
	installInbox(t, db.Database, outbox.Table{Schema: "My shop", Name: "Handled"})
	fixture.Contains(t, db.inbox(t, 1, "list"), "add --table with one of My shop.Handled")

	const table = "--table=My shop.Handled"
	db.role.Name = db.Name + "_new"
	db.role.URL = strings.Replace(db.URL(), "postgres@", db.role.Name+"@", 1)
	db.Exec(t, "CREATE ROLE "+db.role.Name+" LOGIN")
	t.Cleanup(func() { db.DropRole(t, db.role.Name) })
	db.followAdvice(t, db.inbox(t, 1, "list", table))
	equal(t, db.inbox(t, 0, "list", table), "the inbox has no failed events\n")

	db.role.URL = db.URL()
	db.Exec(t, `SELECT "My shop"."Handled_set_aside"('it''s', '1', 'orders', 'a', NULL, NULL, 'bug')`)
	fixture.Contains(t, db.inbox(t, 0, "show", "1", table), `discard --table 'My shop.Handled' --consumer 'it'\''s' --event-id 1`)
	fixture.Contains(t, db.inbox(t, 0, "discard", table, "--consumer=it's", "--event-id=1", "--yes"), "1 event discarded")
}
