package inbox_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"walrelay/inbox"
	"walrelay/test/harness"
)

// envDeployment makes the test binary run a consumer, so that a test can kill it. Its value is a deployment in JSON.
const envDeployment = "INBOX_TEST_DEPLOYMENT"

type deployment struct {
	Name, Database, Brokers string
	Failing, Healthy        string // topics
	Tries, BatchSize        int
	Corrected               bool
}

type incidentPayload struct {
	Sequence int // within the key, from 1
	Bad      bool
	Sent     time.Time
}

// runDeployment consumes until its standard input is closed.
func runDeployment(settings string) error {
	var d deployment
	if err := json.Unmarshal([]byte(settings), &d); err != nil {
		return err
	}

	ctx, stop := context.WithCancel(context.Background())
	go func() {
		defer stop()
		_, _ = io.Copy(io.Discard, os.Stdin)
	}()

	pool, err := pgxpool.New(ctx, d.Database)
	if err != nil {
		return err
	}
	defer pool.Close()

	in, err := inbox.New(pool, inbox.Config{Consumer: "billing"})
	if err != nil {
		return err
	}
	c := inbox.Consumer[pgx.Tx]{Inbox: in, Handle: d.handle, Tries: d.Tries, Log: slog.New(slog.NewTextHandler(io.Discard, nil))}
	c.BatchSize = d.BatchSize
	c.BatchTimeout = time.Hour
	return c.Run(ctx, kgo.SeedBrokers(strings.Split(d.Brokers, ",")...), kgo.ConsumeTopics(d.Failing, d.Healthy), kgo.ConsumerGroup(d.Failing),
		kgo.SessionTimeout(6*time.Second), kgo.HeartbeatInterval(500*time.Millisecond))
}

func (d deployment) handle(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
	var p incidentPayload
	if err := json.Unmarshal(e.Payload, &p); err != nil {
		return err
	}
	if p.Bad && !d.Corrected {
		return errors.New("unknown field")
	}

	_, err := tx.Exec(ctx, `INSERT INTO applied (key, sequence, instance, healthy, partition, wait_ms) VALUES ($1, $2, $3, $4, $5, $6)`,
		string(e.Key), p.Sequence, d.Name, e.Topic == d.Healthy, e.Partition, time.Since(p.Sent).Seconds()*1000)
	return err
}

func (d deployment) start(t testing.TB, name string) (stop, kill func()) {
	d.Name = name
	settings, err := json.Marshal(d)
	check(t, err)

	var stderr bytes.Buffer
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), envDeployment+"="+string(settings))
	cmd.Stderr = &stderr
	stdin, err := cmd.StdinPipe()
	check(t, err)
	check(t, cmd.Start())

	wait := sync.OnceValue(cmd.Wait)
	kill = func() {
		_ = cmd.Process.Kill() // it may have exited
		_ = wait()
	}
	t.Cleanup(func() {
		kill()
		if stderr.Len() > 0 { // an error of Run, or a report of the race detector
			t.Errorf("consumer %s: %s", name, &stderr)
		}
	})
	return func() { check(t, errors.Join(stdin.Close(), wait())) }, kill
}

// eventWriter numbers the events of each key.
type eventWriter struct {
	topic     string
	sequences map[string]int
	total     int
}

func (w *eventWriter) next(key string, p incidentPayload) *kgo.Record {
	w.total++
	w.sequences[key]++
	p.Sequence = w.sequences[key]
	p.Sent = time.Now()
	r := withHeaders(w.topic, key, "event_id", fmt.Sprint(key, "-", p.Sequence))
	r.Value, _ = json.Marshal(p) // cannot fail for this type
	return r
}

// writeSteadily produces a good event per interval until stop is called.
func (w *eventWriter) writeSteadily(t testing.TB, producer *kgo.Client, interval time.Duration) (stop func()) {
	stopped := make(chan struct{})
	var group errgroup.Group
	group.Go(func() error {
		for ticks := time.Tick(interval); ; {
			select {
			case <-stopped:
				return nil
			case <-ticks:
			}
			if err := producer.ProduceSync(t.Context(), w.next(fmt.Sprint("user", w.total%100), incidentPayload{})).FirstErr(); err != nil {
				return err
			}
		}
	})

	stop = sync.OnceFunc(func() { close(stopped); check(t, group.Wait()) })
	t.Cleanup(stop)
	return stop
}

// incident is a bad deployment. Failing events arrive on one topic, among good ones, while another has only good ones.
// Meanwhile a second consumer joins and is killed. Two corrected consumers must then apply each event once, in its key's order.
type incident struct {
	failing   int // events, a multiple of 8
	tries     int
	batchSize int
	goodEvery time.Duration // on the healthy topic
}

func (in incident) run(t testing.TB) (db *harness.Database, storing, recovery time.Duration) {
	db, pool := database(t)
	db.Exec(t, `CREATE TABLE applied (nr bigserial, key text, sequence int, instance text, healthy bool, partition int, wait_ms float8)`)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute+time.Duration(in.failing)*50*time.Millisecond)
	defer cancel()

	await := func(condition string, args ...any) {
		t.Helper()
		for holds := false; !holds; time.Sleep(200 * time.Millisecond) {
			check(t, pool.QueryRow(ctx, "SELECT "+condition, args...).Scan(&holds))
		}
	}

	kafka := harness.Kafka(t)
	producer := kafka.Client(t, kgo.ProducerLinger(0))

	// The healthy topic has most of the partitions, so each consumer gets some of them.
	d := deployment{Database: db.URL(), Brokers: kafka.Brokers(), Failing: kafka.Topic(t, 4), Healthy: kafka.Topic(t, 6), Tries: in.tries}
	d.BatchSize = in.batchSize
	orders := eventWriter{topic: d.Failing, sequences: map[string]int{}}
	users := eventWriter{topic: d.Healthy, sequences: map[string]int{}}

	// Half of the failing events have a key of their own, and the others queue behind ten busy keys, as do some good events.
	writeQuarter := func() {
		var records []*kgo.Record
		for i := range in.failing / 8 {
			records = append(records,
				orders.next(fmt.Sprint("order", orders.total), incidentPayload{Bad: true}),
				orders.next(fmt.Sprint("busy", i%10), incidentPayload{Bad: true}))
		}

		for i := range 10 {
			records = append(records, orders.next(fmt.Sprint("busy", i), incidentPayload{}), orders.next(fmt.Sprint("good", i), incidentPayload{}))
		}
		check(t, producer.ProduceSync(ctx, records...).FirstErr())
	}
	const stored = `count(*) >= $1 FROM inbox_dead_letter`

	stopSurvivor, _ := d.start(t, "survivor")
	check(t, producer.ProduceSync(ctx, orders.next("good0", incidentPayload{})).FirstErr())
	await(`count(*) > 0 FROM applied`)

	stopUsers := users.writeSteadily(t, producer, in.goodEvery)
	began := time.Now()
	writeQuarter()
	writeQuarter()
	await(stored, in.failing/4)

	_, kill := d.start(t, "victim")
	await(`count(*) > 0 FROM applied WHERE instance = 'victim' AND healthy`)
	writeQuarter()
	await(stored, in.failing/2)

	kill()
	writeQuarter()
	await(`count(*) = 41 FROM applied WHERE key LIKE 'good%'`)
	await(stored, in.failing+40)
	storing = time.Since(began)
	stopUsers()
	await(`count(*) >= $1 FROM applied WHERE healthy`, users.total)
	stopSurvivor()

	d.Corrected = true
	began = time.Now()
	stopFirst, _ := d.start(t, "corrected")
	stopSecond, _ := d.start(t, "corrected")
	writeQuarter()
	await(`count(*) >= $1 AND NOT EXISTS (SELECT FROM inbox_dead_letter) FROM applied`, orders.total+users.total)

	recovery = time.Since(began)
	stopFirst()
	stopSecond()

	got := db.Text(t, `SELECT count(*) || ' applied, ' || count(*) FILTER (WHERE sequence <> rank) || ' out of sequence'
		FROM (SELECT sequence, row_number() OVER (PARTITION BY key ORDER BY nr) AS rank FROM applied) ranked`)
	if want := fmt.Sprint(orders.total+users.total, " applied, 0 out of sequence"); got != want {
		t.Errorf("%s, want %s", got, want)
	}
	return db, storing, recovery
}

func TestBadDeployment(t *testing.T) {
	t.Parallel()
	incident{failing: 400, tries: 2, goodEvery: 100 * time.Millisecond}.run(t)
}

func TestBadDeploymentWithBatches(t *testing.T) {
	t.Parallel()
	incident{failing: 400, tries: 2, batchSize: 100, goodEvery: 100 * time.Millisecond}.run(t)
}

var failingEvents = flag.Int("failing", 50_000, "number of failing events in BenchmarkBadDeployment")

// The partitions of the killed consumer wait for Kafka's session timeout, so they have a percentile of their own.
func BenchmarkBadDeployment(b *testing.B) {
	for b.Loop() {
		db, storing, recovery := incident{failing: *failingEvents / 8 * 8, goodEvery: 10 * time.Millisecond}.run(b)
		for unit, operator := range map[string]string{"p99-ms": "NOT IN", "p99-ms-killed": "IN"} {
			p99, err := strconv.ParseFloat(db.Text(b, `SELECT percentile_disc(0.99) WITHIN GROUP (ORDER BY wait_ms) FROM applied
				WHERE healthy AND partition `+operator+` (SELECT partition FROM applied WHERE healthy AND instance = 'victim')`), 64)
			check(b, err)
			b.ReportMetric(p99, unit)
		}
		b.ReportMetric(storing.Seconds(), "s-storing")
		b.ReportMetric(recovery.Seconds(), "s-recovery")
	}
}
