package operations

import (
	"fmt"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/relay"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

const insertSQL = "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '1', 'Created', '{}')"

// mode is a way to write and publish events.
type mode struct {
	settings []string
	writeSQL string // commits one event
}

var (
	marking  = mode{nil, insertSQL}
	keeping  = mode{[]string{"RELAY_AFTER_PUBLISH=keep"}, insertSQL}
	deleting = mode{nil, insertSQL + "; DELETE FROM outbox"}
	messages = mode{[]string{"RELAY_AFTER_PUBLISH=keep", "RELAY_KEEP_DEAD_LETTERS=true", "REPLICATION_MESSAGE_PREFIX=outbox"},
		"SELECT outbox_emit('Order', '1', 'Created', '{}'::jsonb)"}
	pooled = mode{[]string{"RELAY_MODE=polling", "OUTBOX_TABLES=public.outbox", "REPLICATION_SLOT=", "REPLICATION_PUBLICATION="}, insertSQL}
)

// incidents returns the incidents by the name of their job.
func incidents() map[string]func(*incident) {
	return map[string]func(*incident){
		"refused-mark":     largeOutage,
		"refused-delete":   mode{[]string{"RELAY_AFTER_PUBLISH=delete"}, insertSQL}.kafkaRefuses,
		"refused-keep":     keeping.kafkaRefuses,
		"refused-messages": messages.kafkaRefuses,
		"refused-deleting": deleting.kafkaRefuses,
		"refused-polling":  mode{[]string{"RELAY_MODE=polling", "OUTBOX_COLUMN_CREATED_AT=-"}, insertSQL}.kafkaRefuses,
		"refused-pooled":   pooled.kafkaRefuses,
		"stalled-keep":     keeping.walsenderStalls,
		"stalled-messages": messages.walsenderStalls,
		"stalled-deleting": deleting.walsenderStalls,
		"late-stream":      lateStream,

		"slow-table": slowTable, "missing-topic": missingTopic, "paused-topic": pausedTopic, "no-partition-leader": noPartitionLeader,
		"relays-die": relaysDie, "slot-dropped": slotDropped, "events-lost": eventsLost, "unsafe-kafka": unsafeKafka,
		"no-table": noTable, "table-dropped": tableDropped, "retention-denied": retentionDenied, "no-partitions": noPartitions,
		"polls-with-old-slot": pollsWithOldSlot, "locked-row": lockedRow, "ignored-rows": ignoredRows, "stray-relay": strayRelay,
		"unattended-slot": unattendedSlot, "fallback-misses-rows": fallbackMissesRows,
	}
}

// deploy starts a relay and publishes one event.
func (m mode) deploy(in *incident, settings ...string) {
	in.t.Helper()
	in.setUp(append(settings, m.settings...), fixture.Bare())
	in.run("migrate up")
	in.start("a").Ready(in.t)
	in.DB.Exec(in.t, m.writeSQL)
	in.expect(`sum(outbox_published_total{job="$job"})`, above(0))
}

func (in *incident) refuseRecords() *kfake.FaultHandle {
	return in.broker.Cluster().Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.NotEnoughReplicas, Count: -1})
}

// eventsWait checks that everything shows a delay of five scaled minutes.
func (in *incident) eventsWait() {
	in.t.Helper()
	const seconds = 300 / speed
	in.fires("OutboxLagHigh warning", "OutboxEventsWait critical")
	in.shows("tile Pending rows", above(0))
	in.shows("tile Oldest pending row", above(seconds))
	in.reports(func(s relay.Status) bool { return s.Pending != nil && *s.Pending > 0 && *s.Oldest > seconds })
}

func (m mode) kafkaRefuses(in *incident) {
	m.deploy(in)
	fault := in.refuseRecords()
	in.DB.Exec(in.t, m.writeSQL)
	in.eventsWait()
	fault.Remove()
	in.clears()
}

// largeOutage has enough events and WAL for the other thresholds, and shows in every graph.
func largeOutage(in *incident) {
	marking.deploy(in, "REPLICATION_MAX_RETAINED_WAL=64MiB")
	fault := in.refuseRecords()
	in.DB.Exec(in.t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type) SELECT 'Order', n, 'Created' FROM generate_series(1, 1500) n")
	in.DB.Exec(in.t, strings.Repeat("SELECT pg_logical_emit_message(false, 'other', ''), pg_switch_wal();", 5))
	in.fires("OutboxPublishErrors warning", "OutboxPendingHigh warning", "OutboxSlotFillsDisk critical")
	in.eventsWait()
	in.shows("graph Pending rows A", is(1500))
	in.shows("graph Failed attempts per second A", above(0))

	for _, query := range []string{"tile Retained WAL", "graph Slot A", "graph Slot B"} {
		in.shows(query, above(64<<20))
	}

	in.shows("graph Waiting time A", above(20))
	fault.Remove()
	for _, query := range []string{"graph Latency A", "graph Latency B", "graph Latency C", "graph Latency D"} {
		in.shows(query, above(10)) // the median too, because nearly all events were late
	}

	in.shows("graph Events per second A", above(0))
	in.shows("graph Memory A", above(1<<20))
	in.await(func() (bool, string) { // the slot releases WAL at a later record of running transactions
		in.DB.Exec(in.t, "CHECKPOINT")
		return in.relay.Status(in.t).RetainedBytes < 64<<20, "the slot retains its WAL"
	})
	in.clears()
}

// walsenderStalls leaves no trace in the table.
func (m mode) walsenderStalls(in *incident) {
	in.useOwnServer() // a suspended process blocks every DROP DATABASE
	m.deploy(in)
	pid, err := strconv.Atoi(in.DB.Text(in.t, "SELECT active_pid FROM pg_replication_slots WHERE slot_name = '"+in.Slot+"'"))
	if err == nil {
		err = syscall.Kill(pid, syscall.SIGSTOP)
	}
	if err != nil {
		in.t.Fatal(err)
	}

	resume := sync.OnceFunc(func() {
		if err := syscall.Kill(pid, syscall.SIGCONT); err != nil {
			in.t.Error(err)
		}
	})
	defer resume()

	in.DB.Exec(in.t, m.writeSQL)
	in.fires("OutboxSlotLagging warning", "OutboxSlotLagging critical")
	in.shows("tile Slot lag", above(300/speed))
	in.shows("graph Waiting time B", above(300/speed))
	in.shows("tile Pending rows", empty)
	in.reports(func(s relay.Status) bool {
		return s.Pending == nil && s.Slot != nil && s.LagSeconds != nil && *s.LagSeconds > 300/speed
	})

	in.DB.Exec(in.t, "UPDATE walrelay_state SET updated_at = now() - interval '2 minutes'")
	peek := fixture.Command(in.t, append(in.RelayEnviron(in.t), "HTTP_ADDR=off"), "status")
	if peek.Code(in.t); !strings.Contains(peek.Log(), "The slot is lagging") || !strings.Contains(peek.Log(), "backlog   unknown") {
		in.t.Errorf("the status from PostgreSQL:\n%s", peek.Log())
	}
	fixture.Contains(in.t, publishingWarnings(in.t, in.Fixture, "HTTP_ADDR=off"), "the slot has not advanced")

	resume()
	other := &harness.Database{Server: in.server, Name: "postgres"}
	other.Exec(in.t, "CREATE TABLE unrelated AS SELECT generate_series(1, 1000)")
	in.Confirmed(in.t)
	in.clears()
	in.shows("tile Slot lag", is(0))
}

// lockedRow is a transaction that has locked a pending row during a restart, and was forgotten.
func lockedRow(in *incident) {
	in.useOwnServer() // the transaction delays new slots
	marking.deploy(in)
	in.reports(func(s relay.Status) bool { return s.Phase == "streaming" })
	in.relay.Stop(in.t)
	in.DB.Exec(in.t, insertSQL)
	holder := in.DB.Connect(in.t)
	if _, err := holder.Exec(in.t.Context(), "BEGIN; SELECT FROM outbox WHERE published_at IS NULL FOR UPDATE"); err != nil {
		in.t.Fatal(err)
	}

	in.start("a")
	in.fires("OutboxRowLocked warning")
	remedy := fmt.Sprintf("pg_terminate_backend(%d)", holder.PgConn().PID())
	in.advises(remedy)
	in.await(func() (bool, string) { return strings.Contains(in.relay.Log(), remedy), in.relay.Log() })
	in.DB.Exec(in.t, "SELECT "+remedy)
	in.clears()
}

// lateStream keeps the walsender from decoding, as a bulk job on another table does.
func lateStream(in *incident) {
	in.useOwnServer() // the stall delays new slots
	marking.deploy(in)
	in.reports(func(s relay.Status) bool { return s.Phase == "streaming" })
	resume := in.DB.StallWalsenders(in.t)
	in.DB.Exec(in.t, insertSQL)
	in.advises("and 1 event is waiting: PostgreSQL's walsender waits for a lock")
	in.shows("graph Waiting time C", above(1))
	resume()
	in.clears()
	in.shows("graph Waiting time C", is(0))
}

func slowTable(in *incident) {
	marking.deploy(in)
	in.DB.Exec(in.t, `CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(1.2); RETURN NULL; END';
		CREATE TRIGGER slow BEFORE UPDATE ON outbox EXECUTE FUNCTION slow()`)

	in.await(func() (bool, string) {
		in.DB.Exec(in.t, insertSQL)
		firing, _, _ := in.prometheus.query(`ALERTS{job="slow-table",alertname="OutboxTickSlow",alertstate="firing"}`)
		return len(firing) > 0, "OutboxTickSlow does not fire"
	})
	in.covered.Store("OutboxTickSlow warning", true)
	in.clears()
}

func missingTopic(in *incident) {
	in.setUp([]string{"KAFKA_TOPIC_CREATE=false", fmt.Sprintf("KAFKA_UNKNOWN_TOPIC_WAIT=%ds", 60/speed)})
	in.start("a")
	in.DB.Exec(in.t, insertSQL)
	in.shows("tile Dead letters", is(1))
	in.expect(`walrelay_sink_records_waiting{job="$job"} > 0`, empty)

	in.fires("OutboxEventsSetAside warning", "OutboxRecordsWaitForTopic warning")
	in.advises("1 row is dead-lettered")
	if err := in.broker.Cluster().CreateTopic(topic, 1, nil); err != nil {
		in.t.Fatal(err)
	}
	in.clears()
}

func pausedTopic(in *incident) {
	marking.deploy(in)
	in.run("pause --topic " + topic)
	in.DB.Exec(in.t, insertSQL)
	in.fires("OutboxEventsPaused warning", "OutboxPauseForgotten warning")
	in.shows("tile Dead letters", is(1))
	in.advises("walrelay resume --topic " + topic)
	in.run("resume --topic " + topic)
	in.clears()
}

// ignoredRows is a migration that gives published_at a default.
func ignoredRows(in *incident) {
	marking.deploy(in, "RELAY_SWEEP_INTERVAL=5s")
	in.DB.Exec(in.t, "ALTER TABLE outbox ALTER published_at SET DEFAULT now()")
	in.await(func() (bool, string) {
		in.DB.Exec(in.t, insertSQL)
		firing, _, _ := in.prometheus.query(`ALERTS{job="ignored-rows",alertname="OutboxRowsIgnored",alertstate="firing"}`)
		return len(firing) > 0, "OutboxRowsIgnored does not fire"
	})
	in.fires("OutboxRowsIgnored warning")
	in.advises(`A row is pending if "published_at" IS NULL`)
	fixture.Contains(in.t, publishingWarnings(in.t, in.Fixture, "HTTP_ADDR="+in.relay.Addr(in.t)), "warn: New rows are ignored")

	in.DB.Exec(in.t, "UPDATE outbox SET published_at = NULL WHERE id > 1")
	in.clears()
}

func noPartitionLeader(in *incident) {
	marking.deploy(in, "KAFKA_PARTITION_WAIT=1s")
	fault := in.broker.Cluster().Fault(kfake.Fault{
		Keys: []kmsg.Key{kmsg.Produce, kmsg.Metadata}, Topic: topic, Partitions: []int32{0}, Err: kerr.LeaderNotAvailable, Count: -1})
	in.DB.Exec(in.t, insertSQL)
	in.fires("OutboxTopicUnavailable critical", "OutboxEventsPaused warning")
	in.advises("until their topic is available")
	fault.Remove()
	in.clears()
}

func relaysDie(in *incident) {
	marking.deploy(in)
	leader := in.relay
	standby := in.start("b")
	in.shows("tile Relays", is(2))
	in.shows("tile Mode", is(1))
	in.shows("variable job", above(0))
	in.shows("variable consumer", empty)
	leader.Kill(in.t)
	in.fires("OutboxReplicaLost warning")
	in.shows("tile Relays", is(1))
	standby.Kill(in.t)
	in.fires("OutboxNobodyLeads critical")
	in.shows("tile Leader", is(0))
	in.shows("tile Relays", is(0))
	in.shows("tile Mode", is(0)) // it displays the name of a series, so it would be blank without one

	for _, tile := range []string{"Pending rows", "Oldest pending row", "Slot lag", "Dead letters", "Retained WAL"} {
		in.shows("tile "+tile, empty)
	}
	in.start("a")
	in.start("b")
	in.clears()
}

// strayRelay has the right database, but the Kafka cluster of another environment.
func strayRelay(in *incident) {
	marking.deploy(in)
	other, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.ClusterID("staging"))
	if err != nil {
		in.t.Fatal(err)
	}
	defer other.Close()

	leader := in.relay
	in.Setenv("KAFKA_BROKERS", other.ListenAddrs()[0])
	stray := in.start("b")
	in.fires("OutboxClustersDiffer critical")
	in.reports(func(s relay.Status) bool {
		return strings.Contains(s.Reason, "the cluster id of KAFKA_BROKERS is staging instead of walrelay-local")
	})
	in.advises("To end the wait")

	leader.Stop(in.t)
	in.expect(`walrelay_cluster_differs{job="$job",instance="b"}`, is(0))
	stray.Stop(in.t)
}

// dropSlot pauses the relay meanwhile, because an active slot cannot be dropped.
func (in *incident) dropSlot() {
	in.t.Helper()
	in.reports(func(s relay.Status) bool { return s.Phase == "streaming" })
	in.run("pause")
	in.DB.Eventually(fixture.Within(in.t, patience), in.t, "1",
		"SELECT count(pg_drop_replication_slot(slot_name)::text) FROM pg_replication_slots WHERE NOT active AND slot_name = '"+in.Slot+"'")
	in.run("resume")
}

func slotDropped(in *incident) {
	marking.deploy(in, "RELAY_MODE=auto", "REPLICATION_RETRY_INTERVAL=1h")
	in.dropSlot()
	in.fires("OutboxWALGap warning", "OutboxFallbackToPolling warning")
	in.advises("the relay replaces the slot")
}

func eventsLost(in *incident) {
	mode{writeSQL: insertSQL}.deploy(in, "RELAY_MODE=auto")
	in.expect(`walrelay_streaming{job="$job"}`, is(1)) // the relay is already ready while it polls at its first start

	// A row that was committed before the session began is not counted, because another relay may have deleted it.
	in.await(func() (bool, string) {
		in.DB.Exec(in.t, deleting.writeSQL)
		removed, _, _ := in.prometheus.query(`walrelay_rows_removed_total{job="events-lost"} > 0`)
		return len(removed) > 0, "no removed row is counted"
	})
	in.dropSlot()
	in.fires("OutboxWALGap critical")
	in.advises("Events may be missing")
}

func fallbackMissesRows(in *incident) {
	in.setUp([]string{"RELAY_MODE=auto"})
	in.DB.Exec(in.t, "ALTER ROLE "+in.UseRelayRole(in.t)+" NOREPLICATION")
	in.start("a")
	in.await(func() (bool, string) {
		in.DB.Exec(in.t, deleting.writeSQL)
		reason := in.relay.Status(in.t).Reason
		return strings.Contains(reason, "deletes rows before a poll reads them"), "the relay reports: " + reason
	})
	in.fires("OutboxPollingMissesRows critical")
}

func unsafeKafka(in *incident) {
	in.setUp(nil)
	if err := in.broker.Cluster().CreateTopic(topic, 1, map[string]string{"max.message.bytes": "2000"}); err != nil {
		in.t.Fatal(err)
	}

	in.start("a")
	in.DB.Exec(in.t, insertSQL)
	in.Settled(in.t)
	in.broker.Cluster().Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.OutOfOrderSequenceNumber})
	in.DB.Exec(in.t, insertSQL)
	in.fires("OutboxKafkaLostRecords critical", "OutboxTopicAtRisk warning")
}

func noTable(in *incident) {
	in.setUp([]string{"RELAY_PIPELINES=shop"}, fixture.Bare(), fixture.Superuser())
	in.start("a")
	in.fires("OutboxPipelineFailed critical")
	in.shows("tile Leader", is(0))
	in.run("--pipeline shop migrate up")
	in.clears()
	in.shows("variable pipeline", above(0))
}

func tableDropped(in *incident) {
	marking.deploy(in)
	in.run("pause") // a paused relay reads the table every second
	in.DB.Exec(in.t, "DROP TABLE walrelay_state")
	in.fires("OutboxTableDropped critical")
}

func retentionDenied(in *incident) {
	in.setUp(nil)
	in.UseRelayRole(in.t) // without the privilege for retention
	in.Setenv("OUTBOX_RETENTION", "1h")
	in.start("a")
	in.fires("OutboxRetentionFails warning")
	in.advises("GRANT DELETE")
	in.DB.Exec(in.t, in.relay.Status(in.t).ToDo[0].Command)
	in.clears()
}

func noPartitions(in *incident) {
	in.setUp(nil, fixture.Partitioned())
	in.DB.Exec(in.t, "DROP TABLE "+in.DB.Text(in.t, `SELECT string_agg(oid::regclass::text, ', ') FROM pg_class
		WHERE relispartition AND relkind = 'r' AND substring(pg_get_expr(relpartbound, oid) FROM '''(.{10})')::date > current_date + 2`))
	in.start("a")
	in.fires("OutboxPartitionsRunOut warning")
}

// pollsWithOldSlot is no incident: the slot lags, but no event waits in it.
func pollsWithOldSlot(in *incident) {
	marking.deploy(in)
	in.relay.Stop(in.t)
	in.Setenv("RELAY_MODE", "polling")
	in.start("a")
	in.DB.Exec(in.t, insertSQL)
	in.expect(`walrelay_slot_lag_bytes{job="$job"} and on (job) walrelay_mode{mode="polling"} == 1`, above(0))
	in.shows("tile Slot lag", empty)
	in.advises("walrelay slot drop")
	in.expect(`ALERTS{job="$job"}`, empty)
}

// The minimal role can find out why PostgreSQL sends nothing.
func TestStatusNamesAnAbsentStandby(t *testing.T) {
	t.Parallel()
	in := &incident{t: t, server: harness.Fresh(t, harness.Major(17), harness.NoSync())}
	in.setUp(keeping.settings)
	in.relay = in.Binary(t).Ready(t)
	require := func(slots string) {
		in.DB.Exec(t, "ALTER SYSTEM SET synchronized_standby_slots = '"+slots+"'")
		in.DB.Exec(t, "SELECT pg_reload_conf()")
	}

	in.DB.Exec(t, "SELECT pg_create_physical_replication_slot('node3', true)")
	require("node3")
	in.await(func() (bool, string) {
		in.DB.Exec(t, insertSQL)
		s := in.relay.Status(t)
		return s.Pending == nil && strings.Contains(fmt.Sprint(s.ToDo), "no standby is connected to slot node3"), fmt.Sprint(s.ToDo)
	})
	require("")
	in.reports(func(s relay.Status) bool { return s.Pending != nil && len(s.ToDo) == 0 })
}
