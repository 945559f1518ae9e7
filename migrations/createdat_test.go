package migrations

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5"
)

// createdAtUpgrade is the statement with which users give an older table the default of a new one.
const createdAtUpgrade = `BEGIN; SET LOCAL lock_timeout = '5s'; ALTER TABLE outbox ALTER created_at SET DEFAULT clock_timestamp(); COMMIT;`

// laterWrites writes one event in each of four ways, and counts those whose created_at is after the start of their transaction.
func laterWrites(t *testing.T, conn *pgx.Conn, o Options) string {
	t.Helper()
	exec(t, conn, `begin; delete from outbox; select pg_sleep(0.001);
		insert into outbox (aggregate_type, aggregate_id, event_type) values ('Order', '1', 'Created');
		select outbox_append('Order', '1', 'Created', '{}');
		select outbox_append_many('[{"aggregate_type": "Order", "aggregate_id": "1", "event_type": "Created"}]');
		select outbox_emit('Order', '1', 'Created', '{}')`)
	began := text(t, conn, `now()`)
	exec(t, conn, `commit`)

	var message string
	if err := json.Unmarshal(emitted(t, conn, o)[0]["created_at"], &message); err != nil {
		t.Fatal(err)
	}
	return text(t, conn, fmt.Sprintf(`select count(*) from (select created_at from outbox union all select '%s') e where created_at > '%s'`, message, began))
}

func TestCreatedAtIsTheTimeOfTheInsert(t *testing.T) {
	for _, partitioned := range []bool{false, true} {
		conn := database(t).Connect(t)
		o := emitOptions(t)
		o.Functions = true
		o.Partitioned = partitioned
		mustUp(t, conn, o)
		exec(t, conn, firstStartSQL(o))

		if got := laterWrites(t, conn, o); got != "4" {
			t.Errorf("partitioned=%t: %s of 4 events have the time of their insert", partitioned, got)
		}
		exec(t, conn, `select pg_drop_replication_slot('`+o.Slot+`')`)
	}
}

func TestOlderTableKeepsItsDefaultUntilItIsAltered(t *testing.T) {
	for _, file := range []string{plainFile, partitionedFile} {
		conn := database(t).Connect(t)
		o := emitOptions(t)
		o.Functions = true
		exec(t, conn, loadReleased(t, file, o).SQL)
		mustUp(t, conn, o)
		exec(t, conn, firstStartSQL(o))
		if got := laterWrites(t, conn, o); got != "0" {
			t.Errorf("%s: Up has changed the time of %s events", file, got)
		}

		exec(t, conn, createdAtUpgrade)
		if got := laterWrites(t, conn, o); got != "3" { // outbox_emit contains the former default
			t.Errorf("%s: after the statement, %s events have the time of their insert, want 3", file, got)
		}
		expect(t, conn, `select count(*) from pg_attrdef where adrelid::regclass::text ~ 'outbox($|_p|_default)' and pg_get_expr(adbin, adrelid) = 'now()'`, "0")

		mustUp(t, conn, o)
		if got := laterWrites(t, conn, o); got != "4" {
			t.Errorf("%s: with new functions, %s of 4 events have the time of their insert", file, got)
		}
		exec(t, conn, `select pg_drop_replication_slot('`+o.Slot+`')`)
	}
}
