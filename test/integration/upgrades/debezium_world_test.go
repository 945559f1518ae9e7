package upgrades

import (
	"context"
	"encoding/hex"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/internal/localdev"
	"walrelay/outbox"
	"walrelay/test/debezium"
	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// world is a service with an outbox table, the Debezium connector that publishes it, and a
// consumer.
type world struct {
	*page
	db         *harness.Database
	kafka      *harness.Cluster
	connect    *debezium.Worker
	reader     *harness.Consumer
	kind       string    // the aggregate type, from which both publishers derive the topic
	publishers []cutover // the publishers so far, in order

	load struct {
		stop    context.CancelFunc
		writers sync.WaitGroup
		sync.Mutex
		all []oracle.Committed // each writer's events in their order
	}
}

// cutover is a cutover to another publisher, with the end offsets at that moment.
type cutover struct {
	by      string
	allowed int // number of duplicates allowed
	from    kadm.ListedOffsets
}

const (
	slot        = "debezium" // names used in docs/migrate/from-debezium.md
	publication = "dbz_publication"
	connector   = "outbox"
)

// startWorker starts Kafka Connect with additional worker properties.
func startWorker(t *testing.T, settings map[string]string) (*harness.Cluster, *debezium.Worker) {
	t.Helper()
	harness.Only(t, harness.Debezium)
	install, err := debezium.Find(t.Context(), localdev.Config{Cache: os.Getenv("WALRELAY_CACHE")}, os.Getenv(harness.EnvFetch) != "", nil)
	if err != nil {
		harness.Skip(t, t.Name(), err.Error())
	}

	kafka := harness.Kafka(t)
	if !kafka.Real {
		harness.Skip(t, t.Name(), "Kafka Connect needs Apache Kafka")
	}

	worker, err := debezium.New(t.Context(), install, debezium.Options{
		Brokers: kafka.Brokers(), Settings: settings, Flags: []string{"-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Duser.timezone=UTC"},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("Debezium's log: %s", harness.KeepLog(worker.LogPath(), "connect"))
		}
		if err := worker.Close(); err != nil {
			t.Error(err)
		}
	})
	return kafka, worker
}

func newWorld(t *testing.T, workerProperties map[string]string) *world {
	t.Helper()
	w := &world{kind: harness.Name(t)}
	w.kafka, w.connect = startWorker(t, workerProperties)

	for _, program := range []string{"psql", "curl"} {
		if _, err := exec.LookPath(program); err != nil {
			harness.Skip(t, t.Name(), program+" is not on the PATH")
		}
	}

	server := harness.Fresh(t, harness.NoSync()) // a private server, because the slot names are fixed
	w.db = &harness.Database{Server: server, Name: "shop"}
	(&harness.Database{Server: server, Name: "postgres"}).Exec(t, "CREATE DATABASE shop")
	w.db.Exec(t, "CREATE TABLE outbox (id uuid PRIMARY KEY, aggregatetype varchar(255) NOT NULL, "+
		"aggregateid varchar(255) NOT NULL, type varchar(255) NOT NULL, payload jsonb)")
	w.page = readPage(t, strings.NewReplacer("localhost:5432", host(t, w.db.URL()), "localhost:9092", w.kafka.Brokers(), "http://localhost:8083", w.connect.URL))
	w.reader = w.kafka.Consume(t, w.topic())
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		admin := kadm.NewClient(w.kafka.Client(t))
		if _, err := admin.DeleteTopics(ctx, w.topic(), "__debezium-heartbeat."+w.kind); err != nil {
			t.Logf("topics are left over: %v", err)
		}
	})
	return w
}

func host(t *testing.T, database string) string {
	t.Helper()
	u, err := url.Parse(database)
	if err != nil {
		t.Fatal(err)
	}
	return u.Host
}

func (w *world) topic() string { return "outbox.event." + w.kind }

// startConnector starts a typical outbox connector and waits until its slot is active. more lists
// additional properties as name, value pairs.
func (w *world) startConnector(t *testing.T, more ...string) {
	t.Helper()
	given := map[string]string{"topic.creation.default.partitions": "3", "topic.creation.default.replication.factor": "1"}
	given["topic.prefix"] = w.kind // names the heartbeat topic, which each test deletes when it ends
	for i := 0; i < len(more); i += 2 {
		given[more[i]] = more[i+1]
	}

	properties, err := debezium.Connector(w.db.URL(), "public.outbox", slot, publication, given)
	if err != nil {
		t.Fatal(err)
	}
	if err := w.connect.Put(t.Context(), connector, properties); err != nil {
		t.Fatal(err)
	}
	w.reads(t, "t")
}

// reads waits until the active flag of Debezium's slot has the given value.
func (w *world) reads(t *testing.T, want string) {
	t.Helper()
	w.db.Eventually(fixture.Within(t, fixture.Limit), t, want, "SELECT coalesce(bool_or(active), false) FROM pg_replication_slots WHERE slot_name = '"+slot+"'")
}

// changes records a cutover. No publisher may be running.
func (w *world) changes(t *testing.T, by string, allowed int) {
	t.Helper()
	w.publishers = append(w.publishers, cutover{by, allowed, w.ends(t, w.topic())})
}

func (w *world) ends(t *testing.T, topic string) kadm.ListedOffsets {
	t.Helper()
	ends, err := kadm.NewClient(w.kafka.Client(t)).ListEndOffsets(t.Context(), topic)
	if err != nil {
		t.Fatal(err)
	}
	return ends
}

// isAfter reports whether r was written after the given end offsets were listed.
func isAfter(r *kgo.Record, ends kadm.ListedOffsets) bool {
	end, _ := ends.Lookup(r.Topic, r.Partition)
	return r.Offset >= end.Offset
}

// more waits until new events arrive on the topic.
func (w *world) more(t *testing.T, topic string) {
	t.Helper()
	const enough = 100
	ends := w.ends(t, topic)
	_, err := w.reader.Until(fixture.Within(t, fixture.Limit), func([]*kgo.Record) bool {
		written := 0
		for _, r := range w.of(topic) {
			if isAfter(r, ends) {
				written++
			}
		}
		return written >= enough
	})
	if err != nil {
		t.Fatalf("%s: %v", topic, err)
	}
}

func (w *world) of(topic string) (records []*kgo.Record) {
	for _, r := range w.reader.Records() {
		if r.Topic == topic {
			records = append(records, r)
		}
	}
	return records
}

// has waits until the topic has every event.
func (w *world) has(t *testing.T, topic string, events []oracle.Committed) {
	t.Helper()
	_, err := w.reader.Until(fixture.Within(t, fixture.Limit), func([]*kgo.Record) bool {
		seen := map[outbox.EventID]bool{}
		for _, r := range w.of(topic) {
			seen[idOf(t, r)] = true
		}
		return !slices.ContainsFunc(events, func(e oracle.Committed) bool { return !seen[e.EventID] })
	})
	if err != nil {
		t.Logf("%s: %v", topic, err) // the final check reports the lost events
	}
}

func idOf(t *testing.T, r *kgo.Record) (id outbox.EventID) {
	t.Helper()
	text, _ := harness.HeaderOf(r, "id")
	if raw, err := hex.DecodeString(strings.ReplaceAll(text, "-", "")); err != nil || copy(id[:], raw) != len(id) {
		t.Fatalf("record %s/%d/%d has the id %q", r.Topic, r.Partition, r.Offset, text)
	}
	return id
}

var payload = regexp.MustCompile(`^\{"key": "([^"]+)", "number": \d+\}$`)

// verify compares the topic with the committed events and returns each publisher's duplicate count.
func (w *world) verify(t *testing.T, committed []oracle.Committed) []int {
	t.Helper()
	var consumed []oracle.Consumed
	for _, r := range w.of(w.topic()) {
		consumed = append(consumed, oracle.Consumed{EventID: idOf(t, r), Topic: r.Topic, Key: string(r.Key), Partition: r.Partition, Offset: r.Offset})
		if m := payload.FindSubmatch(r.Value); m == nil || string(m[1]) != string(r.Key) {
			t.Errorf("a record that is not as the row was: %s", describe(r))
		}
	}

	again := make([]int, len(w.publishers))
	for _, r := range oracle.Verify(t, committed, consumed).Repeated {
		by := len(w.publishers) - 1
		for by > 0 && !isAfter(&kgo.Record{Topic: r.Topic, Partition: r.Partition, Offset: r.Offset}, w.publishers[by].from) {
			by--
		}
		again[by]++
	}
	return again
}

const perTransaction = 3 // events in every second transaction

// write starts a background load, which runs until committed is called.
func (w *world) write(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	w.load.stop = cancel
	for writer := range 4 {
		conn := w.db.Connect(t)
		w.load.writers.Go(func() {
			for number := 0; ctx.Err() == nil; number++ {
				if err := w.commit(context.WithoutCancel(ctx), conn, writer, number); err != nil {
					t.Errorf("write: %v", err)
					return
				}
				time.Sleep(10 * time.Millisecond) // avoid saturating the machine
			}
		})
	}
	t.Cleanup(func() { w.committed() })
}

// commit writes a transaction. Keys of different writers differ.
func (w *world) commit(ctx context.Context, conn *pgx.Conn, writer, number int) error {
	var rows []oracle.Committed
	sql := ""
	for i := range 1 + number%2*(perTransaction-1) {
		row := oracle.Committed{EventID: oracle.NewID(), Key: fmt.Sprintf("%d-%d", writer, (number+i)%7)}
		rows = append(rows, row)
		sql += fmt.Sprintf(
			`INSERT INTO outbox (id, aggregatetype, aggregateid, type, payload) VALUES ('%s', '%s', '%s', 'Placed', '{"key": "%[3]s", "number": %d}');`,
			row.EventID, w.kind, row.Key, number)
	}

	if _, err := conn.PgConn().Exec(ctx, sql).ReadAll(); err != nil {
		return err
	}
	w.load.Lock()
	defer w.load.Unlock()
	w.load.all = append(w.load.all, rows...)
	return nil
}

// committed ends the load and returns everything that was ever committed.
func (w *world) committed() []oracle.Committed {
	w.load.stop()
	w.load.writers.Wait()
	return w.load.all
}
