package docs

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

const pollingPage = "docs/migrate/from-polling.md"

// services defines two shell functions. systemctl emulates systemd for the page's services. flow
// waits until more events are published and, in auto mode, until the slot is active.
const services = `
systemctl() {
	case $1 in stop | restart)
		case $2 in walrelay) pid=$relay relay= ;; outbox-worker) pid=$worker worker= ;; esac
		[ -z "$pid" ] || { kill "$pid" && wait "$pid"; } || return
	esac
	case "$1 $2" in
	'start walrelay' | 'restart walrelay')
		env -i PATH="$PATH" HTTP_ADDR="$HTTP_ADDR" sh -c 'set -a; . ./walrelay.env; exec walrelay run' < /dev/null & relay=$! ;;
	'start outbox-worker')
		env -i PATH="$PATH" DATABASE_URL="$WORKER_DATABASE" KAFKA_BROKERS="$WORKER_BROKERS" outbox-worker < /dev/null & worker=$! ;;
	esac
}
ask() { psql "$WORKER_DATABASE" -Atc "$1"; }
flow() {
	sent="SELECT count(*) FROM outbox_events WHERE status = 'SENT'"
	enough=$(($(ask "$sent") + 20))
	until [ "$(ask "$sent")" -gt $enough ]; do sleep 0.05; done
	[ "$RELAY_MODE" != auto ] || until [ "$(ask 'SELECT count(*) FROM pg_replication_slots WHERE active')" = 1 ]; do sleep 0.05; done
}
trap 'kill $relay $worker' EXIT
set -e
`

// rollbackIntro matches the line that introduces a rollback block.
var rollbackIntro = regexp.MustCompile(`\nRollback.*:\n\n$`)

// steps returns the page's script. A step with a rollback is run, rolled back and run again.
func steps(text string) string {
	var b strings.Builder
	b.WriteString(services + "systemctl start outbox-worker\n")
	last := ""
	for _, at := range shell.FindAllStringSubmatchIndex(text, -1) {
		block := text[at[2]:at[3]]
		b.WriteString(block + "flow\n")
		if rollbackIntro.MatchString(text[:at[0]]) {
			b.WriteString(last + "flow\n")
		}
		last = block
	}
	b.WriteString("touch over\nwhile [ ! -e settled ]; do sleep 0.02; done\nsystemctl stop walrelay\ntrap - EXIT\n")
	return b.String()
}

// orders is a background writer to the worker's table.
type orders struct {
	stop context.CancelFunc
	done chan int
}

func write(t *testing.T, db *harness.Database, aggregate string) orders {
	ctx, stop := context.WithCancel(t.Context())
	o := orders{stop: stop, done: make(chan int, 1)}
	conn := db.Connect(t)
	go func() {
		n := 0
		for ; ctx.Err() == nil; n++ {
			_, err := conn.Exec(context.WithoutCancel(ctx),
				`INSERT INTO outbox_events (aggregate_type, aggregate_id, event_type, payload) VALUES ($1, $2, 'created', $3)`,
				aggregate, strconv.Itoa(n%10), fmt.Sprintf(`{"n": %d}`, n))
			if err != nil {
				t.Error(err)
				break
			}
			time.Sleep(2 * time.Millisecond) // a few hundred rows per second
		}
		o.done <- n
	}()
	return o
}

// oldTable creates the page's table with 20 rows in status FAILED.
func oldTable(t *testing.T, db *harness.Database, aggregate string) {
	t.Helper()
	_, table, _ := strings.Cut(read(t, pollingPage), "```sql\n")
	table, _, found := strings.Cut(table, "```")
	if !found {
		t.Fatal(pollingPage + " has no table")
	}
	db.Exec(t, table)
	db.Exec(t, `INSERT INTO outbox_events (aggregate_type, aggregate_id, event_type, payload, status) SELECT '`+
		aggregate+`', 'failed ' || n, 'created', '{"n": 0}', 'FAILED' FROM generate_series(1, 20) n`)
}

// newAggregate returns an aggregate type that no other test uses, and creates its topic.
func newAggregate(t *testing.T, kafka *harness.Cluster) (aggregate, topic string) {
	t.Helper()
	aggregate = strings.ReplaceAll(harness.Name(t), "_", "")
	topic = "events." + aggregate
	kafka.CreateTopic(t, topic, 1)
	return aggregate, topic
}

// topicStats summarizes the records on a topic.
type topicStats struct {
	events, missing   int
	polled, relayed   int // records by the worker and by the relay
	repeated, swapped int // duplicates, and events out of order within their key
}

func (s topicStats) String() string {
	return fmt.Sprintf("%d events, %d missing; %d records by the worker, %d by the relay; %d came again, %d behind a later one of their key",
		s.events, s.missing, s.polled, s.relayed, s.repeated, s.swapped)
}

func readTopicStats(t *testing.T, kafka *harness.Cluster, topic string, events int) topicStats {
	t.Helper()
	ends, err := kadm.NewClient(kafka.Client(t)).ListEndOffsets(t.Context(), topic)
	if err != nil {
		t.Fatal(err)
	}

	end, _ := ends.Lookup(topic, 0)
	a := topicStats{events: events}
	times := map[string]int{}
	latest := map[string]int{}
	consumer := kafka.Consume(t, topic)
	counted := 0
	_, err = consumer.Until(fixture.Within(t, fixture.Limit), func(all []*kgo.Record) bool {
		for _, r := range all[counted:] {
			id, _ := harness.HeaderOf(r, "message-id")
			if _, ours := harness.EventIDOf(r); ours {
				a.relayed++
			} else {
				a.polled++
			}
			if times[id]++; times[id] > 1 {
				a.repeated++
				continue
			}

			var n int
			if _, err := fmt.Sscanf(string(r.Value), `{"n": %d}`, &n); err != nil {
				t.Fatalf("a value is %q", r.Value)
			}
			if before := latest[string(r.Key)]; n < before {
				if a.swapped++; a.swapped <= 10 {
					_, ours := harness.EventIDOf(r)
					t.Logf("event %d of key %s came after event %d, at offset %d and %v; from the relay: %t", n, r.Key, before, r.Offset, r.Timestamp, ours)
				}
			}
			latest[string(r.Key)] = n
		}
		counted = len(all)
		return consumer.Reached(topic, 0, end.Offset)
	})
	if err != nil {
		t.Error(err)
	}
	a.missing = events - len(times)
	return a
}

// fromPolling follows the page's migration under load.
func fromPolling(t *testing.T, kafka *harness.Cluster) {
	server := harness.Fresh(t, harness.NoSync())
	shop := prepare(t, server)
	aggregate, topic := newAggregate(t, kafka)
	oldTable(t, shop, aggregate)
	folder := t.TempDir()
	text := strings.NewReplacer("localhost:5432", hostPort(t, server), "localhost:9092", kafka.Brokers(), "/etc/walrelay/", "./").Replace(read(t, pollingPage))
	script := fmt.Sprintf("WORKER_DATABASE='%s' WORKER_BROKERS='%s'\n%s", shop.URL(), kafka.Brokers(), steps(text))

	load := write(t, shop, aggregate)
	events := make(chan int, 1)
	go func() {
		for {
			if _, err := os.Stat(filepath.Join(folder, "over")); err == nil || t.Context().Err() != nil {
				break
			}
			time.Sleep(20 * time.Millisecond)
		}

		load.stop()
		n := <-load.done
		events <- n
		shop.Eventually(fixture.Within(t, fixture.Limit), t, "0", "SELECT count(*) FROM outbox_events WHERE status <> 'SENT' OR processed_at IS NULL")
		if err := os.WriteFile(filepath.Join(folder, "settled"), nil, 0o600); err != nil {
			t.Error(err)
		}
	}()

	output, err := runScript(t, folder, script)
	if err != nil {
		t.Fatalf("%v\n%s\n%s", err, script, output)
	}
	a := readTopicStats(t, kafka, topic, <-events+20)
	if a.missing+a.repeated+a.swapped > 0 || a.polled < 100 || a.relayed < 100 {
		t.Errorf("%v\n%s", a, output)
	}
	t.Log(a)
}

// withConcurrentWorker runs the worker and the relay at once. The page advises against this, but no
// event may be lost.
func withConcurrentWorker(t *testing.T, kafka *harness.Cluster) {
	db := harness.Postgres(t).Database(t)
	aggregate, topic := newAggregate(t, kafka)
	oldTable(t, db, aggregate)
	db.Exec(t, "DELETE FROM outbox_events")

	at := []string{"DATABASE_URL=" + db.URL(), "KAFKA_BROKERS=" + kafka.Brokers()}
	environ := append(slices.Clone(at), "REPLICATION_SLOT="+db.Name, "HTTP_ADDR=127.0.0.1:0", "LOG_FORMAT=json",
		"OUTBOX_TABLE=outbox_events", "OUTBOX_COLUMN_PUBLISHED_AT=processed_at",
		"OUTBOX_PENDING=status=PENDING", "OUTBOX_PUBLISHED=status=SENT", "ROUTER_TOPIC=events.{aggregate_type}", "ROUTER_HEADERS=message-id={event_id}")
	if up := fixture.Command(t, environ, "migrate", "up"); up.Code(t) != 0 {
		t.Fatal(up.Log())
	}

	load := write(t, db, aggregate)
	old := fixture.Program(t, filepath.Join(programs(t), outboxWorker), at)
	relay := fixture.Command(t, environ, "run").Ready(t)
	db.Eventually(fixture.Within(t, fixture.Limit), t, "t", "SELECT count(*) > 2000 FROM outbox_events WHERE status = 'SENT'")
	old.Stop(t)
	load.stop()
	written := <-load.done
	db.Eventually(fixture.Within(t, fixture.Limit), t, "0", "SELECT count(*) FROM outbox_events WHERE status <> 'SENT' OR processed_at IS NULL")
	relay.Stop(t)
	a := readTopicStats(t, kafka, topic, written)
	if a.missing > 0 || a.polled == 0 || a.relayed == 0 {
		t.Error(a)
	}
	t.Log(a)
}
