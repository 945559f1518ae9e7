package tenants

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"walrelay/internal/localdev"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// The monitors of the locked tables also compete for the shared query pool.
func TestManyLockedTablesDelayNeitherOthersNorNewOnes(t *testing.T) {
	t.Parallel()
	ts := newTenantsOn(t, ownServer(t), 12, "RELAY_POOL_WORKERS=1", "RELAY_MODE=polling", "POLLING_INTERVAL=50ms")
	p := ts.start(t)
	ts.publish(t, ts.schemas...)
	ts.expect(t, "1", "SELECT count(DISTINCT l.pid) FROM "+outboxLocks)

	locked := ts.schemas[:10]
	others := ts.schemas[10:]
	locker := ts.newWriter(t)
	locker.exec(t, "BEGIN; LOCK TABLE "+strings.Join(locked, ".outbox, ")+".outbox")
	fixture.Await(t, "the locked tables are reported", func() bool {
		return len(logged(p, func(l logLine) bool { return strings.Contains(l.Msg, "has locked the table") })) >= len(locked)
	})
	if s := statuses(t, p)[locked[0]]; s.Ready {
		t.Error("a locked table is ready")
	}

	ts.publishRounds(t, isolationRounds, others...)
	ts.DB.Exec(t, "CREATE SCHEMA t_new")
	ts.run(t, "migrate up --pipeline t_new.outbox")
	ts.publish(t, "t_new")
	locker.exec(t, "COMMIT")
	ts.publish(t, locked...)
	ts.verifyOnce(t)

	for _, series := range []string{"outbox_worker_tick_duration_seconds_count", "walrelay_poll_seconds_count"} {
		if text := p.Metrics(t); !strings.Contains(text, series+`{pipeline="OUTBOX_TABLES"}`) || strings.Contains(text, series+`{pipeline="OUTBOX_TABLES"} 0`) {
			t.Errorf("the pool has no value for %s", series)
		}
	}
}

// The dropped table and its neighbour both have records in flight.
func TestTenantIsDroppedAndPausedDuringKafkaOutage(t *testing.T) {
	t.Parallel()
	ts := newPooledTenants(t, 2, "RELAY_POOL_WORKERS=1", "RELAY_SHUTDOWN_TIMEOUT=5m")
	kafka := harness.FakeKafka(t, localdev.BrokerOptions{})
	ts.env = append(ts.env, "KAFKA_BROKERS="+kafka.Addr())
	p := ts.startAwake(t)

	writeAll := func() {
		for _, schema := range ts.schemas {
			ts.app.write(t, schema, "a")
		}
	}

	writeAll()
	ts.await(t, "0", ts.countRows("published_at IS NULL"))
	kafka.Close()
	writeAll()
	fixture.Await(t, "both tables wait for Kafka", func() bool {
		all := statuses(t, p)
		return all["t_01"].InFlight > 0 && all["t_02"].InFlight > 0
	})

	oid := ts.DB.Text(t, "SELECT 't_01.outbox'::regclass::oid")
	ts.DB.Exec(t, "DROP SCHEMA t_01 CASCADE")
	ts.await(t, "0", "SELECT count(*) FROM pg_locks l WHERE "+isOutboxLock+" AND "+lockedTable+" = "+oid)
	fixture.Await(t, "the pipeline is removed", func() bool { return len(statuses(t, p)) == 1 })
	ts.run(t, "pause --wait 1m --pipeline t_02.outbox")
	p.Stop(t)
}

// Only one notifying transaction commits at a time, and this one waits for a synchronous standby.
func TestSlowCommitDoesNotFailTheNotifyProbe(t *testing.T) {
	t.Parallel()
	ts := newSchemas(t, ownServer(t), 2, "RELAY_MODE=polling", "POLLING_NOTIFY=on", "POLLING_INTERVAL=1m")
	ts.run(t, "migrate up --notify")
	setStandbys := func(names string) {
		ts.DB.Exec(t, "ALTER SYSTEM SET synchronous_standby_names = '"+names+"'")
		ts.DB.Exec(t, "SELECT pg_reload_conf()")
	}

	setStandbys("slow")
	ts.await(t, "slow", "SHOW synchronous_standby_names")
	slow := ts.newWriter(t)
	committed := make(chan error, 1)
	slow.exec(t, "SET synchronous_commit = on")

	go func() { // a commit waits only once the checkpointer has read the setting
		var err error
		for names := "slow"; err == nil && names != ""; {
			_, err = slow.insert(t.Context(), "t_01", "a", "")
			if err == nil {
				err = slow.conn.QueryRow(t.Context(), "SHOW synchronous_standby_names").Scan(&names)
			}
		}
		committed <- err
	}()
	ts.await(t, "1", "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'")

	p := ts.start(t)
	setStandbys("")
	if err := <-committed; err != nil {
		t.Fatal(err)
	}
	ts.publishRounds(t, wakeRounds, ts.schemas...)
	expectNoAlarm(t, p)
}

// The slot sees only inserts. After the first such row, the table is polled as if it had no slot.
func TestRowsThatAnUpdateMakesPendingArePolledAtTheInterval(t *testing.T) {
	t.Parallel()
	ts := newPooledTenants(t, 1, "POLLING_INTERVAL=50ms")
	ts.startAwake(t)
	ts.publishRounds(t, 2, "t_01")
	ts.await(t, "0", ts.countRows("published_at IS NULL"))

	const reopen = "UPDATE t_01.outbox SET published_at = NULL WHERE id = 1"
	ts.DB.Exec(t, reopen)
	ts.publish(t, "t_01")
	ctx := fixture.Within(t, fixture.Limit)
	for range wakeRounds {
		ts.DB.Eventually(ctx, t, "0", ts.countRows("published_at IS NULL"))
		ts.DB.Exec(t, reopen)
	}
}

func replicaReady(t *testing.T, p *fixture.Binary) bool {
	t.Helper()
	res, err := http.Get("http://" + p.Addr(t) + "/readyz/replica")
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	return res.StatusCode == http.StatusOK
}

func handovers(p *fixture.Binary) []string {
	return logged(p, func(l logLine) bool { return l.Msg == "handing over to another replica" })
}

// With 16 tables, a hash leaves the second replica without any in one of 65,000 runs.
func TestTablesStayWithTheReplicaThatCanPublishThem(t *testing.T) {
	t.Parallel()
	ts := newPooledTenants(t, 16)
	old := ts.start(t)
	ts.awaitShares(t, old)

	// A replica that lacks a privilege on one table takes none, and stops the rollout.
	role := ts.useMinimalRole(t)
	ts.DB.Exec(t, "REVOKE ALL ON t_01.outbox FROM "+role)
	next := fixture.Command(t, ts.env, "run")
	fixture.Await(t, "the verification of all tables", func() bool {
		all := statuses(t, next)
		ready := 0
		for _, s := range all {
			if s.Ready {
				ready++
			}
		}
		return ready == len(ts.schemas)-1 && strings.Contains(all["t_01"].Reason, "cannot take over")
	})

	ts.publish(t, ts.schemas...)
	if replicaReady(t, next) || len(handovers(old)) > 0 {
		t.Fatalf("the new replica is ready, or has taken tables: %v", handovers(old))
	}
	ts.DB.Exec(t, "GRANT SELECT, UPDATE ON t_01.outbox TO "+role)
	ts.awaitShares(t, old, next)
	next.Ready(t)

	// A table that later fails on it moves back, and the others stay.
	all := statuses(t, next)
	broken := ts.schemas[slices.IndexFunc(ts.schemas, func(schema string) bool { return all[schema].Phase != "standby" })]
	ts.DB.Exec(t, "REVOKE ALL ON "+broken+".outbox FROM "+role)
	ts.publish(t, ts.schemas...)
	moved := handovers(next) // the same table can be handed over twice
	if len(moved) == 0 || slices.ContainsFunc(moved, func(line string) bool { return !strings.Contains(line, broken) }) {
		t.Errorf("want only %s to move, got %v", broken, moved)
	}
	ts.verify(t)
}
