package migrations

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
	"walrelay/test/harness"
)

const sampleUUID = "01930000-0000-7000-8000-00000000002a"

var inboxTable = outbox.Table{Schema: "public", Name: "inbox"}

func installInbox(t *testing.T, conn *pgx.Conn) {
	t.Helper()
	sql, err := Inbox(inboxTable)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Exec(t.Context(), sql); err != nil {
		t.Fatal(err)
	}
}

// claims calls inbox_claim with each argument list, in separate transactions, and expects want.
func claims(t *testing.T, conn *pgx.Conn, want bool, calls ...string) {
	t.Helper()
	for _, call := range calls {
		exec(t, conn, `begin`)
		expect(t, conn, `inbox_claim(`+call+`)`, fmt.Sprint(want))
		exec(t, conn, `commit`)
	}
}

func expect(t *testing.T, conn *pgx.Conn, sql, want string) {
	t.Helper()
	if got := text(t, conn, sql); got != want {
		t.Errorf("%s\n got %s\nwant %s", sql, got, want)
	}
}

const deadLetterIDs = `select string_agg(event_id, ' ' order by id) from inbox_dead_letter`

func TestEqualRowIDsOfDifferentOutboxes(t *testing.T) {
	for name, table := range map[string]string{
		"default":  ``,
		"id only":  `create table inbox (event_id bigint primary key)`,
		"existing": `create table inbox (id serial, event_id varchar(36) unique, consumer text, topic text not null, processed_at timestamp)`,
		"partitioned": `create table inbox (consumer text, event_id text, primary key (consumer, event_id)) partition by list (consumer);
			create table rest partition of inbox default`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			conn := database(t).Connect(t)
			exec(t, conn, table)
			installInbox(t, conn)

			// The consumer is named like one of its topics.
			distinct := []string{`'orders', '7', 'orders'`, `'orders', '7', 'payments'`, `'orders', '7', 'shared', null, 'a'`, `'orders', '7', 'shared', null, 'b'`}
			claims(t, conn, true, distinct...)
			claims(t, conn, false, distinct...)
			claims(t, conn, false, `'orders', '7'`, `'orders', '7', 'shared'`, `'orders', '7', 'replayed', null, 'b'`, `'orders', '7', 'payments', null, 'c'`)
			exec(t, conn, `delete from inbox`)
			claims(t, conn, true, distinct...)
		})
	}
}

func TestUUIDsIgnoreTopicAndSource(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	installInbox(t, conn)
	for _, id := range []string{sampleUUID, `"` + sampleUUID + `"`, `{"schema":{"type":"string"},"payload":"` + sampleUUID + `"}`} {
		claims(t, conn, true, `'c', '`+id+`', 'orders', null, 'a'`)
		claims(t, conn, false, `'c', '`+id+`', 'payments', null, 'b'`)
	}
}

// JDBC sends a java.util.UUID as uuid, and a String as varchar.
func TestEveryClaimAcceptsAUUID(t *testing.T) {
	conn := database(t).Connect(t)
	installInbox(t, conn)
	for i, more := range []string{``, `, 't'`, `, 't', 'k'`, `, 't'::varchar, 'k'::varchar, 's'::varchar`, `, null, null, null`} {
		call := func(idType string) string {
			return fmt.Sprintf(`'c%d'::varchar, '%s'%s%s`, i, sampleUUID, idType, more)
		}
		claims(t, conn, true, call("::uuid"))
		claims(t, conn, false, call("::uuid"), call("::varchar"), call(""))
	}
}

func TestDeadLettersWithEqualRowIDs(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	installInbox(t, conn)

	for range 2 {
		exec(t, conn, `select inbox_set_aside('c', '7', 'orders', 'k', null, null, 'bug');
			select inbox_set_aside('c', '7', 'payments', 'k', null, '{}', 'bug');
			select inbox_set_aside('c', '7', 'shared', 'k', null, '{"outbox_source": "a"}', 'bug')`)
	}

	exec(t, conn, `select inbox_set_aside(consumer, event_id, topic, key, payload, headers, reason) from inbox_dead_letter`)
	expect(t, conn, `select array_agg(attempts) from inbox_dead_letter`, "{3,3,3}")
	claims(t, conn, true, `'c', '7', 'shared', 'other', 'b'`)
	expect(t, conn, deadLetterIDs, "7 7#from:payments 7#from:a")

	claims(t, conn, true, `'c', '7', 'payments', 'k'`)
	expect(t, conn, deadLetterIDs, "7 7#from:a")
	// An operator discards a dead letter by its stored id.
	claims(t, conn, true, `'c', '7'`)
	claims(t, conn, false, `'c', '7'`)
	claims(t, conn, true, `'c', '7#from:a'`)
	expect(t, conn, deadLetterIDs, "NULL")
	claims(t, conn, false, `'c', '7', 'shared', 'k', 'a'`, `'c', '7', 'orders', 'k'`)
}

// Two instances work on the same event, as during a rebalance or a rollout.
func TestConcurrentInstances(t *testing.T) {
	t.Parallel()
	db := database(t)
	a := db.Connect(t)
	b := db.Connect(t)
	installInbox(t, a)
	fail := func(id string) string {
		return `select inbox_set_aside('c', '` + id + `', 't', 'k', null, '{}', 'bug')`
	}

	// race starts second while first is uncommitted, and commits first once second waits for it.
	race := func(first, second string) {
		t.Helper()
		exec(t, a, `begin; `+first)
		done := make(chan error, 1)
		go func() { _, err := b.Exec(t.Context(), second); done <- err }()
		db.Eventually(t.Context(), t, "1", fmt.Sprintf(`select cardinality(pg_blocking_pids(%d))`, b.PgConn().PID()))
		exec(t, a, `commit`)
		if err := <-done; err != nil {
			t.Fatal(err)
		}
	}

	claims(t, a, true, `'c', '1', 't', 'k'`)
	exec(t, b, fail("1"))
	expect(t, a, deadLetterIDs, "NULL")

	race(fail("2"), fail("2"))
	expect(t, a, deadLetterIDs, "2")
	race(`select inbox_claim('c', '2', 't', 'k')`, fail("2"))
	expect(t, a, deadLetterIDs, "NULL")

	// One instance handles event 3 while the other dead-letters it, and neither transaction sees
	// the other. The leftover dead letter must not block the key.
	exec(t, a, `begin; select inbox_claim('c', '3', 't', 'k')`)
	exec(t, b, fail("3"))
	exec(t, a, `commit`)
	claims(t, a, true, `'c', '4', 't', 'k'`)
	expect(t, a, deadLetterIDs, "NULL")

	exec(t, a, `create table effects ()`)
	const handle = `insert into effects select where inbox_claim('c', '4', 'other')`
	race(handle, handle)
	expect(t, a, `select count(*) from effects`, "1")

	refuses(t, a, `begin; select inbox_claim('c', '5', 't', 'k'); `+fail("5"), "25000", "roll the claim back first")
	exec(t, a, `begin; savepoint s; select inbox_claim('c', '5', 't', 'k'); rollback to s; `+fail("5")+`; commit`)
	expect(t, a, deadLetterIDs, "5")
}

func TestSecondConsumerOfSingleKeyInboxIsRefused(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	exec(t, conn, `create table inbox (event_id text primary key, consumer text); insert into inbox values ('e0')`)
	installInbox(t, conn)
	claims(t, conn, true, `'billing', 'e1'`)
	claims(t, conn, false, `'billing', 'e1'`, `'billing', 'e0'`)
	refuses(t, conn, `begin; select inbox_claim('mail', 'e1')`, "WR002", "change its unique key to (consumer, event_id)")

	claims(t, conn, true, `'billing', '7', 'orders'`, `'billing', '7', 'payments'`)
	exec(t, conn, `alter table inbox drop constraint inbox_pkey, add unique (consumer, event_id)`)
	installInbox(t, conn)
	claims(t, conn, true, `'mail', 'e1'`, `'billing', '7', 'refunds'`)
	claims(t, conn, false, `'billing', '7', 'payments'`)
}

func TestPrunePartitionedInbox(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	exec(t, conn, `create table inbox (consumer text, event_id text, processed_at timestamptz, primary key (consumer, event_id)) partition by list (consumer);
		create table billing partition of inbox for values in ('billing'); create table rest partition of inbox default;
		insert into inbox values ('mail', 'old', now() - interval '40 days'), ('audit', 'old', now() - interval '40 days')`)

	installInbox(t, conn)
	claims(t, conn, true, `'billing', '1'`, `'billing', '2'`)
	expect(t, conn, `inbox_prune_consumer('mail', '30 days')`, "1")
	expect(t, conn, `inbox_prune('30 days')`, "1")
	claims(t, conn, false, `'billing', '1'`, `'billing', '2'`)
	expect(t, conn, `inbox_prune('0 s', 1)`, "1")
	expect(t, conn, `select count(*) from inbox_origin`, "1")
}

func TestKeywordsInLiteralsDoNotHideAutocommit(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	installInbox(t, conn)
	claims(t, conn, true, `'c', '7', 'orders'`)

	for _, call := range []string{
		`('c', '1', 'shop.order.update')`, `('c', '1', E'it\'s an update')`, `('c', '1', $$update$$) as "do"`,
		`('c', '1') /* action=update */ -- insert`, `('c', '7', 'payments')`,
	} {
		refuses(t, conn, `select inbox_claim`+call, "25P01", "outside of a transaction")
	}
}

// installFirstVersion applies the functions as their first release did.
func installFirstVersion(t *testing.T, conn *pgx.Conn, o Options) {
	t.Helper()
	producer, _ := appendPlaceholders(o)
	consumer := inboxPlaceholders(inboxTable)
	pairs := slices.Concat(producer, consumer,
		[]string{"{{.InboxLettersLiteral}}", `'public.inbox_dead_letter'`, "{{.InboxLettersIndex}}", `'inbox_dead_letter_key'`})

	for _, name := range []string{"append.sql", "inbox_first.sql"} {
		if err := apply(t.Context(), conn, o, loadReleased(t, name, o, pairs...)); err != nil {
			t.Fatal(err)
		}
	}
}

func mustUp(t testing.TB, conn *pgx.Conn, o Options) []Step {
	t.Helper()
	steps, err := Up(t.Context(), conn, o)
	if err != nil {
		t.Fatal(err)
	}
	return steps
}

func TestFunctionsUpgradeAndRollBack(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		db := server.Database(t)
		owner := db.Connect(t)
		o := defaults(t)
		mustUp(t, owner, o)
		installFirstVersion(t, owner, o)
		service := executor(t, db, owner)
		stored := []string{`'c', '7', 'orders'`, `'c', '8'`, `'c', '` + sampleUUID + `', 'orders'`}
		claims(t, service, true, stored...)

		// The first version could dead-letter an event that was handled, which blocked its key forever.
		exec(t, service, `select inbox_set_aside('c', '7', 'orders', 'stuck', null, '{}', 'bug');
			select inbox_set_aside('c', '9', 'orders', 'k', null, '{}', 'bug')`)
		steps := mustUp(t, owner, o)
		if notes := fmt.Sprint(steps[len(steps)-1].Notes); !strings.Contains(notes, "migrate up --functions") {
			t.Errorf("notes do not offer the upgrade: %s", notes)
		}

		o.Functions = true
		mustUp(t, owner, o)
		added := []string{`'c', '10', 'orders', 'stuck'`, `'c', '7', 'payments'`}
		claims(t, service, true, added...)
		claims(t, service, false, stored...)
		claims(t, service, false, `'c', '7', 'orders', 'k', 'shop'`, `'c', '8', 'orders', 'k', 'shop'`)
		claims(t, service, false, `'c', '`+sampleUUID+`'::uuid, 'orders', 'k', 'shop'`)
		refuses(t, service, `begin; select inbox_claim('c', '11', 'orders', 'k', 'shop')`, "WR001", "is blocked")
		claims(t, service, true, `'c', '9', 'orders', 'k', 'shop'`)
		expect(t, owner, deadLetterIDs, "NULL")
		expect(t, service, `inbox_prune_consumer('c', '1 day')`, "0")
		expect(t, service, `inbox_positions('c', 'g', '[]')->'positions'`, "[]")
		text(t, service, `outbox_append('Order', '1', 'Created', '{}')`)

		installFirstVersion(t, owner, o)
		claims(t, service, false, slices.Concat(stored, added, []string{`'c', '9', 'orders'`})...)
		exec(t, service, `select inbox_set_aside('c', '12', 'orders', 'k', null, '{}', 'bug'); select outbox_append('Order', '2', 'Created', '{}')`)
		mustUp(t, owner, o)
		claims(t, service, false, added...)
		expect(t, owner, `select count(*) from outbox`, "2")
	})
}

func TestPositionsSurviveUpgradeAndRollback(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	released := loadReleased(t, "inbox.sql", defaults(t)).SQL
	exec(t, conn, released)
	const state = `jsonb_path_query_array(inbox_positions('c', 'g', '[]'), '$.positions[*].offset')::text || (inbox_positions('c', 'g', '[]')->>'database')`
	exec(t, conn, `select inbox_positions('c', 'g', '[{"topic": "t", "topic_id": "1", "partition": 0, "offset": 7}]')`)
	want := text(t, conn, state)

	installInbox(t, conn)
	expect(t, conn, state, want)
	exec(t, conn, released)
	expect(t, conn, state, want)
}

// The consumers' calls of inbox_positions queue behind a waiting ALTER TABLE, and pg_dump holds its locks until it ends.
func TestUpgradeDoesNotWaitForABackup(t *testing.T) {
	t.Parallel()
	db := database(t)
	conn := db.Connect(t)
	backup := db.Connect(t)
	exec(t, conn, loadReleased(t, "inbox.sql", defaults(t)).SQL)
	sql, err := Inbox(inboxTable)
	if err != nil {
		t.Fatal(err)
	}

	exec(t, backup, `begin; lock table inbox_position in access share mode`)
	exec(t, conn, `set statement_timeout = '30s'`)
	refuses(t, conn, sql, "55P03", "as by pg_dump")

	exec(t, backup, `commit`)
	exec(t, conn, `begin; set local lock_timeout = '1h';`+sql)
	expect(t, conn, `current_setting('lock_timeout')`, "1h")
}

func TestPositionDecreasesOnlyByAReset(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	installInbox(t, conn)
	store := func(group, update, want string) {
		t.Helper()
		expect(t, conn, `jsonb_path_query_array(inbox_positions('c', '`+group+`', '[{"topic": "t", "partition": 0, `+update+`}]'), '$.positions[*].offset')`, want)
	}

	store("g", `"topic_id": "1", "offset": 7`, "[7]")
	store("g", `"topic_id": "1", "offset": 5`, "[7]")
	store("other", `"topic_id": "1", "offset": 9`, "[9]")
	store("g", `"topic_id": "1", "offset": 5, "reset": true`, "[5]")
	expect(t, conn, `select count(*) from inbox_position where consumer = ''`, "1")
}

// A restore creates the table, loads its rows, and only then adds the indexes.
func TestPositionsDuringARestore(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	installInbox(t, conn)
	exec(t, conn, `alter table inbox_position drop constraint inbox_position_pkey; drop index inbox_position_consumer_idx`)
	refuses(t, conn, `select inbox_positions('c', 'g', '[]')`, "55006", "as during a restore")

	exec(t, conn, `insert into inbox_position values ('', '', '', 'restored', 0, 0, now());
		alter table inbox_position add primary key (consumer, consumer_group, topic, topic_id, partition)`)
	expect(t, conn, `inbox_positions('c', 'g', '[]')->>'database'`, "restored")
	exec(t, conn, `create unique index on inbox_position (consumer) where consumer = ''`)
}

func TestInstallerRepairsASecondDatabaseID(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	installInbox(t, conn)
	want := text(t, conn, `select string_agg(indexdef, '; ' order by indexname) from pg_indexes where tablename = 'inbox_position'`)
	exec(t, conn, `alter table inbox_position drop constraint inbox_position_pkey; drop index inbox_position_consumer_idx;
		insert into inbox_position values ('', '', '', 'inserted', 0, 0, now()), ('', '', '', 'restored', 0, 0, now() - interval '1 day')`)

	for range 2 {
		installInbox(t, conn)
		expect(t, conn, `inbox_positions('c', 'g', '[]')->>'database'`, "restored")
		expect(t, conn, `select string_agg(indexdef, '; ' order by indexname) from pg_indexes where tablename = 'inbox_position'`, want)
	}
}

func TestPruneInvalidatesOnlyOlderPositions(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	installInbox(t, conn)
	exec(t, conn, `insert into inbox_position select c, 'g', 't', '1', days, 0, now() - days * interval '1 day'
		from unnest(array['a', 'b']) c, unnest(array[1, 3]) days`)
	const invalid = `select string_agg(consumer || partition, ' ' order by consumer) from inbox_position where stored_at = 'epoch'`

	exec(t, conn, `select inbox_prune_consumer('a', '2 days')`)
	expect(t, conn, invalid, "a3")
	exec(t, conn, `select inbox_prune('2 days')`)
	expect(t, conn, invalid, "a3 b3")
}

func TestDocumentedGrantsAreSufficientAndMinimal(t *testing.T) {
	t.Parallel()
	db := database(t)
	owner, _ := withFunctions(t, db, defaults(t))
	for page, want := range map[string]string{
		"consumers": "inbox_backlog 1, inbox_claim 4, inbox_next 1, inbox_positions 1, inbox_prune_consumer 1, inbox_set_aside 1",
		"producers": "outbox_append 8, outbox_append_many 3",
	} {
		doc, err := os.ReadFile("../docs/events/" + page + ".md")
		if err != nil {
			t.Fatal(err)
		}

		role := harness.Name(t) + page[:1]
		block := regexp.MustCompile("```sql\n([^`]*grant execute[^`]*)```").FindSubmatch(doc)
		if block == nil {
			t.Fatalf("%s.md has no grant", page)
		}

		exec(t, owner, `create role `+role+`;`+regexp.MustCompile(`to (billing|shop)\b`).ReplaceAllString(string(block[1]), "to "+role))
		t.Cleanup(func() { db.DropRole(t, role) })
		expect(t, owner, `select string_agg(proname || ' ' || n, ', ' order by proname) from (select proname, count(*) as n from pg_proc
			where (prosecdef or proname = 'outbox_append') and has_function_privilege('`+role+`', oid, 'execute') group by 1) f`, want)
	}
}
