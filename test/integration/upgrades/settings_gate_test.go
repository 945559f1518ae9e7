package upgrades

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/sink"
	"walrelay/test/harness/logcheck"
	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

const (
	waits        = "this relay waits as a standby"
	wholeState   = "SELECT string_agg(s::text, ' ' ORDER BY outbox, shard) FROM walrelay_state s"
	pendingCount = "SELECT count(*) FROM outbox WHERE published_at IS NULL"
	slotCount    = "SELECT count(*) FROM pg_replication_slots WHERE database = current_database()"

	leaderLocks = ` FROM pg_locks WHERE locktype = 'advisory' AND classid::bigint >> 16 = x'7772'::int AND mode = 'ExclusiveLock'
		AND database = (SELECT oid FROM pg_database WHERE datname = current_database())`
)

// awaitLog waits until a relay has logged all the texts.
func (in *installation) awaitLog(b *fixture.Binary, texts ...string) {
	in.t.Helper()
	fixture.Await(in.t, fmt.Sprintf("the relay logs %q", texts), func() bool {
		return !slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(b.Log(), text) })
	})
}

// startListening is like start, but also waits until every shard that polls would notice walrelay accept.
func (in *installation) startListening() *fixture.Binary {
	in.t.Helper()
	b := in.start()
	if cfg := in.Config(in.t).Relay; cfg.Mode == "polling" {
		fixture.Await(in.t, "the relay polls", func() bool { return strings.Count(b.Log(), `"msg":"polling"`) >= max(1, cfg.Shards) })
	}
	return b
}

// expectWait requires that a new relay and doctor report the difference. It returns that relay, and doctor's fix.
func (in *installation) expectWait(difference string) (b *fixture.Binary, fix string) {
	in.t.Helper()
	b = in.Binary(in.t)
	in.awaitLog(b, waits, difference, "accept")

	findings := in.Doctor(in.t)
	i := slices.IndexFunc(findings, func(f fixture.Finding) bool { return f.Status == "fail" && strings.Contains(f.Text, difference) })
	if i < 0 {
		in.t.Fatalf("doctor does not fail with %q: %v", difference, findings)
	}
	return b, findings[i].Fix[0].Text
}

var kindsOfRelay = map[string]string{
	"streaming": "",
	"shards":    shards,
	"pipelines": "RELAY_MODE=polling RELAY_PIPELINES=shop",
	"tenants":   "RELAY_MODE=polling OUTBOX_TABLES=public.outbox REPLICATION_SLOT= REPLICATION_PUBLICATION=",
}

func TestLostVariableWaitsForAccept(t *testing.T) {
	t.Parallel()
	for name, settings := range kindsOfRelay {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			in := install(t, settings+" ROUTER_TOPIC_ALLOW={svc}.*")
			old := in.startListening()
			in.write()
			in.await("0", pendingCount)
			fixture.Contains(t, in.command(0, "accept"), "nothing to accept")

			in.set("ROUTER_TOPIC_ALLOW=")
			next := in.Binary(t)
			in.awaitLog(next, waits, in.expand("ROUTER_TOPIC_ALLOW is unset instead of '{svc}.*'"))
			fixture.Contains(t, in.command(2, "accept"), "ROUTER_TOPIC_ALLOW is unset", "--yes")
			fixture.Contains(t, in.command(0, "accept", "--yes"), "accepted for 1 table")

			// The old leader steps down, or it would store the variable again.
			in.awaitLog(old, waits, in.expand("ROUTER_TOPIC_ALLOW is '{svc}.*' instead of unset"))
			next.Ready(t)
			old.Stop(t)
			in.write()
			in.awaitEvents()
			next.Stop(t)
			in.expectEachOnce()
		})
	}
}

// A leader that steps down can lose the lock before its next session has compared the settings.
func TestSupersededLeaderWaitsWithoutTheLock(t *testing.T) {
	t.Parallel()
	for name, settings := range kindsOfRelay {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			in := install(t, settings+" ROUTER_TOPIC_ALLOW={svc}.*")
			old := in.startListening()
			in.queueForLocks(max(1, in.Config(t).Relay.Shards))

			in.set("ROUTER_TOPIC_ALLOW=")
			in.command(0, "accept", "--yes")
			in.awaitLog(old, "another relay holds the lock", waits, in.expand("ROUTER_TOPIC_ALLOW is '{svc}.*' instead of unset"))
		})
	}
}

// queueForLocks makes other sessions get the advisory locks of the leaders as soon as those release them.
func (in *installation) queueForLocks(leaders int) {
	var keys []string
	fixture.Await(in.t, "all leaders hold their locks", func() bool {
		keys = strings.Fields(in.DB.Text(in.t, "SELECT coalesce(string_agg((classid::bigint << 32 | objid::bigint)::text, ' '), '')"+leaderLocks))
		return len(keys) == leaders
	})

	var queued sync.WaitGroup
	for _, key := range keys {
		conn := in.DB.Connect(in.t)
		queued.Go(func() { _, _ = conn.Exec(in.t.Context(), "SELECT pg_advisory_lock("+key+")") }) // the relay's log shows the result
	}
	in.t.Cleanup(queued.Wait)
	in.await(fmt.Sprint(leaders), "SELECT count(*)"+leaderLocks+" AND NOT granted")
}

// The first relay gets all the work, because it is alone. It must not keep any once it waits and another replica can publish.
func TestWaitingReplicaKeepsNoWork(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		settings string
		tenants  int
	}{
		"shards":  {settings: shards},
		"tenants": {settings: "OUTBOX_TABLES=*.outbox", tenants: 5},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			in := install(t, "RELAY_MODE=polling REPLICATION_SLOT= REPLICATION_PUBLICATION= ROUTER_TOPIC_ALLOW={svc}.*")
			tables := []string{"public.outbox"}
			for i := range c.tenants {
				in.DB.Exec(t, fmt.Sprintf("CREATE SCHEMA t%d", i))
				tables = append(tables, fmt.Sprintf("t%d.outbox", i))
			}

			in.set(c.settings)
			in.command(0, "migrate", "up")

			publishAll := func() {
				for _, table := range tables {
					in.DB.Exec(t, "INSERT INTO "+table+" (aggregate_type, aggregate_id, event_type) SELECT 'Order', n, 'Created' FROM generate_series(1, 20) n")
					in.await("0", "SELECT count(*) FROM "+table+" WHERE published_at IS NULL")
				}
			}

			old := in.start()
			publishAll()

			in.set("ROUTER_TOPIC_ALLOW=")
			in.command(0, "accept", "--yes")
			in.awaitLog(old, waits)
			in.Binary(t)
			publishAll()
		})
	}
}

// A row's own topic takes precedence over the template, so another service does not keep a clone from the original's topics.
func TestCloneWhoseRowsNameTheirTopic(t *testing.T) {
	t.Parallel()
	in := install(t, "RELAY_MODE=polling")
	in.publishOne()
	in.restoreUnderAnotherName()
	in.DB.Exec(t, in.expand("INSERT INTO outbox (aggregate_type, aggregate_id, event_type, topic) VALUES ('Order', '42', 'Created', '{svc}.orders')"))

	in.set("ROUTER_SERVICE=staging-{svc}")
	waiting, fix := in.expectWait("rows that name the topic")
	waiting.Stop(t)
	fixture.Contains(t, fix, "ROUTER_TOPIC_ALLOW")
	fixture.Contains(t, in.command(2, "accept"), "rows that name the topic")
	in.await("1", pendingCount)

	in.set("ROUTER_TOPIC_ALLOW=staging-*")
	in.start()
	in.await("1", "SELECT count(*) FROM outbox_dead_letter")
}

// An aggregate type that ROUTER_TOPIC_REGEX does not match is the topic, whatever the service is.
func TestCloneWithAnUnmatchedAggregateType(t *testing.T) {
	t.Parallel()
	in := install(t, "RELAY_MODE=polling ROUTER_TOPIC_REGEX=Order")
	in.publishOne()
	in.restoreUnderAnotherName()
	in.set("ROUTER_SERVICE=staging-{svc}")
	logcheck.Absent(t, fmt.Sprint(in.Doctor(t)), "would wait")

	in.DB.Exec(t, in.expand("INSERT INTO outbox (aggregate_type, aggregate_id, event_type) VALUES ('{svc}.legacy', '42', 'Created')"))
	waiting, _ := in.expectWait("rows that name the topic")
	waiting.Stop(t)

	in.set("ROUTER_TOPIC_ALLOW=staging-*")
	in.start()
	in.await("1", "SELECT count(*) FROM outbox_dead_letter")
}

func TestLeaderReplacesMalformedSettings(t *testing.T) {
	t.Parallel()
	in := install(t, "")
	in.publishOne()

	for _, mode := range []string{"auto", "polling"} {
		in.DB.Exec(t, "UPDATE walrelay_state SET snapshot = 'edited' WHERE shard = "+staterow.Settings)
		in.set("RELAY_MODE=" + mode)
		in.publishOne()
		in.await("mark", "SELECT snapshot::json ->> 'after_publish' FROM walrelay_state WHERE shard = "+staterow.Settings)
	}
}

func TestAcceptWithoutAccessToTheLocks(t *testing.T) {
	t.Parallel()
	in := install(t, "RELAY_MODE=polling KAFKA_BROKERS="+startCluster(t, "blue"))
	in.UseRelayRole(t)
	in.DB.Exec(t, "REVOKE SELECT ON pg_locks, pg_stat_activity, pg_database FROM PUBLIC")
	production := in.start()
	in.await("blue", storedCluster)

	in.set("KAFKA_BROKERS=" + startCluster(t, "green"))
	fixture.Contains(t, in.command(1, "accept", "--yes"), "is the leader")

	production.Stop(t)
	in.await("0", "SELECT count(*)"+leaderLocks)
	in.command(0, "accept", "--yes")
	in.await("green", storedCluster)
}

func TestAnotherClusterCannotSeizeTheTable(t *testing.T) {
	t.Parallel()
	in := install(t, "RELAY_MODE=polling KAFKA_BROKERS="+startCluster(t, "blue"))
	production := in.start()
	in.write()
	in.await("0", pendingCount)
	in.await("blue", storedCluster)

	in.set("KAFKA_BROKERS=" + startCluster(t, "green"))
	stray, _ := in.expectWait("KAFKA_BROKERS is green instead of blue")
	logcheck.Absent(t, stray.Log(), "RELAY_ACCEPT")
	host, _ := os.Hostname()
	fixture.Contains(t, in.command(1, "accept", "--yes"), "is the leader", "on host "+host, "PostgreSQL pid")

	production.Stop(t)
	in.write()
	before := in.DB.Text(t, wholeState)
	fixture.Await(t, "the metrics show no leader", func() bool { return strings.Contains(stray.Metrics(t), "\noutbox_led 0\n") })
	if after := in.DB.Text(t, wholeState); after != before || in.DB.Text(t, pendingCount) != "1" {
		t.Fatalf("the waiting relay has published, or changed the state from\n%s to\n%s", before, after)
	}

	in.AcceptBesideAStandby(t)
	in.await("0", pendingCount)
	in.await("green", storedCluster)
}

func TestUpgradeAndRollbackNeedNoCommand(t *testing.T) {
	t.Parallel()
	in := install(t, exactlyOnce+" KAFKA_TOPIC_CONFIG=retention.ms=-1 ROUTER_TOPIC={service}.events ROUTER_TOPIC_ALLOW={svc}.*")
	release := fixture.Release(t, fixture.LatestRelease)
	startRelease := func() *fixture.Binary { return fixture.Program(t, release, in.RelayEnviron(t), "run") }
	current := startRelease()
	replaceWith := func(next *fixture.Binary) {
		next.Ready(t)
		current.Stop(t)
		current = next
		in.write()
		in.await("0", pendingCount)

		// Beside the release, a new relay waits for Kafka's first answer, which a busy machine can delay.
		if log := current.Log(); strings.Count(log, waits) > strings.Count(log, "no broker has answered yet") {
			t.Errorf("the relay has waited for its settings:\n%s", log)
		}
	}

	in.write()
	in.await("0", pendingCount)
	in.set("ROUTER_HEADERS=id")
	replaceWith(in.Binary(t))
	in.set("ROUTER_HEADERS=kind={event_type}")
	replaceWith(startRelease())
	replaceWith(in.Binary(t)) // the release has led with the same ROUTER_HEADERS
	current.Stop(t)
	logcheck.Absent(t, current.Log(), otherSettings)
	in.expectEachOnce()
}

func TestWaitingRelayReplacesALostSlot(t *testing.T) {
	t.Parallel()
	in := install(t, keep+" ROUTER_HEADERS=id")
	first := in.start()
	in.write()
	in.awaitEvents()
	first.Stop(t)

	in.await("0", slotCount+" AND active")
	in.DB.Exec(t, "SELECT pg_drop_replication_slot('"+in.Slot+"')")
	in.set("ROUTER_HEADERS=")
	in.awaitLog(in.Binary(t), waits, "WAL gap", "slot created", "start the relay once with RELAY_ACCEPT=ROUTER_HEADERS ")
	in.await("1", slotCount)
}

func TestFirstStartComparesThePartitioner(t *testing.T) {
	t.Parallel()
	address := startCluster(t, "blue", kfake.SeedTopics(8, "shop.order"))
	client, err := kgo.NewClient(kgo.SeedBrokers(address), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	for i := range 20 {
		r := &kgo.Record{Topic: "shop.order", Key: fmt.Append(nil, i)}
		r.Partition, _ = sink.CRC32.Partition(r.Key, 8)
		if err := client.ProduceSync(t.Context(), r).FirstErr(); err != nil {
			t.Fatal(err)
		}
	}

	for name, proceed := range map[string]func(*installation, *fixture.Binary){
		"corrected": func(in *installation, waiting *fixture.Binary) {
			waiting.Stop(in.t)
			in.set("KAFKA_PARTITIONER=crc32")
			in.start()
		},
		"accepted": func(in *installation, _ *fixture.Binary) {
			fixture.Contains(in.t, in.command(0, "accept", "--yes"), "only crc32 fits")
		},
	} {
		t.Run(name, func(t *testing.T) {
			in := install(t, "RELAY_MODE=polling ROUTER_TOPIC=shop.{aggregate} KAFKA_BROKERS="+address)
			in.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '', 'Created', '1')") // no sample counts this key
			waiting := in.Binary(t)
			in.awaitLog(waiting, waits, "set KAFKA_PARTITIONER=crc32")
			fixture.Contains(t, in.command(1, "doctor"), "KAFKA_PARTITIONER=crc32")
			in.await("1", pendingCount)

			proceed(in, waiting)
			in.await("0", pendingCount)
		})
	}
}
