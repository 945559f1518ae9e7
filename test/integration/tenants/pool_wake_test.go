package tenants

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// wakeRounds is enough rounds to exceed fixture.Limit if each waits for a periodic poll.
const wakeRounds = 10

// slotKinds lists the database's slots by kind.
const slotKinds = `SELECT coalesce(string_agg(CASE WHEN temporary AND slot_name LIKE 'walrelay\_wake\_%' THEN 'wake' WHEN temporary THEN 'temporary'
	ELSE 'durable' END, ' ' ORDER BY temporary), '') FROM pg_replication_slots WHERE database = current_database()`

// The role's limit makes PostgreSQL refuse a thirteenth connection, even a brief one. It does not
// count the walsender.
func TestFortyTenantsShareOneSlotAndTwelveConnections(t *testing.T) {
	t.Parallel()
	ts := newPooledTenants(t, 40, "POLLING_INTERVAL=1m")
	role := ts.useMinimalRole(t)
	ts.DB.Exec(t, "ALTER ROLE "+role+" CONNECTION LIMIT 12")
	p := ts.startAwake(t)
	ts.publishRounds(t, wakeRounds, ts.schemas...)
	ts.expect(t, "wake", slotKinds)
	ts.expect(t, "12", "SELECT greatest(count(*), 12) FROM pg_stat_activity WHERE usename = '"+role+"'")
	ts.expect(t, fmt.Sprint(workers), "SELECT count(DISTINCT l.pid) FROM "+outboxLocks)

	all := statuses(t, p)
	for _, schema := range ts.schemas {
		if s := all[schema]; s.Mode != "polling" || !s.Ready {
			t.Errorf("%s: mode %q, ready %t: %s", schema, s.Mode, s.Ready, s.Reason)
		}
	}
	expectNoAlarm(t, p)
	p.Stop(t)
	if strings.Contains(p.Log(), "too many connections") {
		t.Error("the relay exceeded the role's connection limit")
	}
	ts.await(t, "", slotKinds)
	ts.verifyOnce(t)
}

// PostgreSQL sends these transactions while they are in progress, including the rows that are then rolled back.
func TestLargeTransactionsWakeTheirTables(t *testing.T) {
	t.Parallel()
	ts := newTenantsOn(t, ownServer(t), 3, "POLLING_INTERVAL=1m")
	ts.DB.Exec(t, "CREATE TABLE bulk (n int); ALTER DATABASE "+ts.DB.Name+" SET logical_decoding_work_mem = '64kB'")
	p := ts.startAwake(t)
	long := ts.newWriter(t)
	ctx := fixture.Within(t, fixture.Limit)
	for range wakeRounds {
		long.exec(t, "BEGIN")
		long.write(t, "t_01", "long")
		long.exec(t, "SAVEPOINT s;"+insertRow("t_01", "NULL")+"INSERT INTO bulk SELECT generate_series(1, 1000)")
		ts.app.write(t, "t_02", "short")
		ts.DB.Eventually(ctx, t, "0", ts.countRows("published_at IS NULL"))
		long.exec(t, "ROLLBACK TO s; COMMIT")
		ts.DB.Eventually(ctx, t, "0", ts.countRows("published_at IS NULL"))
	}
	ts.await(t, "t", "SELECT bool_or(stream_txns > 0 AND spill_txns = 0) FROM pg_stat_replication_slots")
	expectNoAlarm(t, p)
	ts.verifyOnce(t)
}

func TestTerminatedWalsenderIsReplaced(t *testing.T) {
	t.Parallel()
	ts := newPooledTenants(t, 6, "POLLING_INTERVAL=1m")
	p := ts.startAwake(t)
	ts.publish(t, ts.schemas...)
	ts.expect(t, "t", "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE database = current_database()")

	ts.publish(t, ts.schemas...) // no slot sees these inserts
	ts.awaitWakeStreams(t, p, 2)
	ts.publishRounds(t, wakeRounds, ts.schemas...)
	ts.await(t, "wake", slotKinds)
	expectNoAlarm(t, p)
	ts.verifyOnce(t)
}

func TestNotifyWakesTablesWithoutASlot(t *testing.T) {
	t.Parallel()
	ts := newSchemas(t, harness.Postgres(t), 6, "RELAY_MODE=polling", "POLLING_INTERVAL=1m")
	ts.run(t, "migrate up --notify")
	p := ts.start(t)
	ts.busiestWorker(t)
	ts.publishRounds(t, wakeRounds, ts.schemas...)
	ts.await(t, "0", ts.countRows("published_at IS NULL"))

	ts.DB.Exec(t, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'walrelay'")
	ts.publishRounds(t, wakeRounds, ts.schemas...) // new connections must listen again
	ts.expect(t, "", slotKinds)
	p.Stop(t)
	ts.verify(t)
}

func TestTablesArePolledIfTheRoleMayNotReplicate(t *testing.T) {
	t.Parallel()
	ts := newPooledTenants(t, 2, "POLLING_INTERVAL=50ms")
	role := ts.useMinimalRole(t)
	ts.DB.Exec(t, "ALTER ROLE "+role+" NOREPLICATION")
	p := ts.start(t)
	ts.publishRounds(t, wakeRounds, ts.schemas...)
	ts.expect(t, "", slotKinds)
	expectNoAlarm(t, p.Ready(t))
	ts.verifyOnce(t)
}

// Until the slot is replaced, it does not cover the new table.
func TestNewTenantIsPolledAtTheInterval(t *testing.T) {
	t.Parallel()
	ts := newPooledTenants(t, 2, "POLLING_INTERVAL=50ms")
	ts.startAwake(t)
	ts.DB.Exec(t, "CREATE SCHEMA t_new")
	ts.run(t, "migrate up")
	ts.schemas = append(ts.schemas, "t_new")
	ts.publishRounds(t, wakeRounds, ts.schemas...)
	ts.verifyOnce(t)
}
