package migrations

import (
	"fmt"
	"os"
	"regexp"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/test/harness"
)

// pagesRead returns the buffers that a statement touches once its plans are cached, and rolls it back.
func pagesRead(t *testing.T, conn *pgx.Conn, statement string) int {
	t.Helper()
	var plans []struct {
		Plan struct {
			Hit  int `json:"Shared Hit Blocks"`
			Read int `json:"Shared Read Blocks"`
		}
	}

	for range 7 { // PostgreSQL can change to a generic plan at the sixth execution
		exec(t, conn, `begin`)
		if err := conn.QueryRow(t.Context(), `explain (analyze, buffers, format json) `+statement).Scan(&plans); err != nil {
			t.Fatal(err)
		}
		exec(t, conn, `rollback`)
	}
	return plans[0].Plan.Hit + plans[0].Plan.Read
}

func TestLongQueueDoesNotSlowDownTheInbox(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		conn := server.Database(t).Connect(t)
		installInbox(t, conn)
		exec(t, conn, `alter table inbox_dead_letter set (autovacuum_enabled = off);
			select inbox_set_aside('c', 'first', 't', 'busy', null, null, ''); analyze inbox_dead_letter`)

		// The session caches its plans while the table is small.
		pagesRead(t, conn, `select inbox_claim('c', event_id, topic, key), inbox_set_aside('c', 'new', 't', 'k', null, null, '') from inbox_next('c')`)
		exec(t, conn, `insert into inbox_dead_letter (consumer, event_id, topic, key, reason) select 'c', n, 't', 'busy', '' from generate_series(1, 100000) n`)
		for _, statistics := range []string{``, `analyze inbox_dead_letter`} {
			exec(t, conn, statistics)
			for statement, limit := range map[string]int{
				`select inbox_claim('c', 'new', 't', 'other')`:                          150,
				`select inbox_claim('c', 'new', 'other', 'busy')`:                       150,
				`select inbox_claim('other', 'new', 't', 'busy')`:                       150,
				`select inbox_set_aside('c', 'new', 't', 'busy', null, null, '')`:       150,
				`select inbox_claim('c', event_id, topic, key) from inbox_next('c', 0)`: 150,
				`select inbox_next('c', 99000)`:                                         1000 * 10, // skips 1,000 blocked events
			} {
				pages := pagesRead(t, conn, statement)
				t.Logf("%d pages: %s", pages, statement)
				if pages >= limit {
					t.Fatalf("want fewer than %d pages after %q", limit, statistics)
				}
			}
		}
	})
}

// installHashIndexInbox installs the inbox of 0.9.0, the last release that had a hash index on the key.
func installHashIndexInbox(t *testing.T, conn *pgx.Conn) {
	t.Helper()
	source, err := os.ReadFile("testdata/ecf6d22a/inbox.sql")
	if err != nil {
		t.Fatal(err)
	}
	exec(t, conn, string(source))
}

func TestUpgradeKeepsTheQueueOfALongKey(t *testing.T) {
	t.Parallel()
	db := database(t)
	owner := db.Connect(t)
	installHashIndexInbox(t, owner)
	service := executor(t, db, owner)
	key := text(t, owner, `select string_agg(md5(n::text), '') from generate_series(1, 320) n`) // 10 kB, incompressible
	event := func(id int) string { return fmt.Sprintf(`'c', '%d', 't', '%s'`, id, key) }
	exec(t, service, `select inbox_set_aside(`+event(0)+`, null, null, 'bug')`)

	for i, install := range []func(*testing.T, *pgx.Conn){installInbox, installHashIndexInbox, installInbox} {
		install(t, owner)
		refuses(t, service, `begin; select inbox_claim(`+event(i+1)+`)`, "WR001", "is blocked")
		exec(t, service, `select inbox_set_aside(`+event(i+1)+`, null, null, 'blocked')`)
		refuses(t, service, `begin; select inbox_claim(`+event(i+1)+`)`, "WR001", "is blocked")
		expect(t, service, `select event_id from inbox_next('c')`, fmt.Sprint(i))
		expect(t, service, `select count(*) from inbox_next('c') l, inbox_next('c', l.id)`, "0")
		claims(t, service, true, event(i))
	}

	fresh := database(t)
	installInbox(t, fresh.Connect(t))
	const indexes = `select string_agg(indexdef, '; ' order by indexname) from pg_indexes where tablename = 'inbox_dead_letter'`
	expect(t, owner, indexes, fresh.Text(t, indexes))
}

func TestDocumentedAlertFindsOldDeadLetters(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../docs/events/consumers.md")
	if err != nil {
		t.Fatal(err)
	}

	blocks := regexp.MustCompile("(?s)### Alert on failed events.*?```sql\n(.*?);.*?```sql\n(.*?)monitoring;").FindStringSubmatch(string(page))
	if blocks == nil {
		t.Fatal("consumers.md has no alert")
	}
	query := blocks[1]
	grant := blocks[2]

	db := database(t)
	conn := db.Connect(t)
	installInbox(t, conn)
	exec(t, conn, `insert into inbox_dead_letter (consumer, event_id, topic, reason, set_aside_at)
		values ('billing', '1', 't', '', now() - interval '1 hour'), ('mail', '1', 't', '', now());
		select inbox_set_aside('billing', '1', 't', null, null, null, 'a retry has failed')`)

	role := harness.Name(t)
	exec(t, conn, `create role `+role+`;`+grant+role+`; set role `+role)
	t.Cleanup(func() { db.DropRole(t, role) })
	expect(t, conn, `select string_agg(consumer || ' ' || events, ', ') from (`+query+`) alert`, "billing 1")
}
