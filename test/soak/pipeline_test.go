package soak

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/internal/timing"
	"walrelay/outbox"
	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
)

const (
	keys           = 20
	commitInterval = 500 * time.Millisecond // on average
)

var deliveries = []string{"at-least-once", "exactly-once"}

// relayRole has the minimal privileges. patroni.yml requires TLS and SCRAM for it.
const relayRole = "relay"

// pipeline is one outbox. Its database, slot and topic have its name.
type pipeline struct {
	name    string
	db      *harness.Database
	ledger  *ledger
	writer  *oracle.Writer
	awaited int // events that awaitDelivery has already waited for
}

// createPipelines sets up each delivery mode with a permanent slot, which Patroni copies to the
// standby, and with an unmanaged one, which is lost whenever the primary changes.
func (s *soak) createPipelines() {
	s.env = append(s.env, "KAFKA_BROKERS="+strings.Join(s.seeds, ","))
	for _, delivery := range deliveries {
		for _, slot := range []string{"permanent", "unmanaged"} {
			p := s.createPipeline(s.databaseURL("postgres"), strings.ReplaceAll(delivery, "-", "_")+"_"+slot, delivery)
			if slot == "permanent" {
				s.declareSlot(p.name)
			}
		}
	}
}

// createPipeline creates and migrates a database on a server, and adds it to the relays' settings.
func (s *soak) createPipeline(serverURL, name, delivery string, settings ...string) *pipeline {
	// A connection attempt ends at a standby that does not have the database yet.
	_, err := query[int](s.t.Context(), serverURL+"&synchronous_commit=remote_apply", "CREATE DATABASE "+name)
	s.must(err)
	db := &harness.Database{Server: harness.External(serverURL), Name: name}
	p := &pipeline{name: name, db: db, writer: oracle.NewWriter(s.t, db, outbox.Table{Schema: "public", Name: "outbox"})}
	p.ledger = newLedger(delivery == "exactly-once", s.create(name+".journal"), func(detail string) { s.violated(name, detail) })
	p.writer.SetJournal(p.ledger)
	s.pipelines = append(s.pipelines, p)

	// The later of two assignments takes effect.
	var names []string
	for _, p := range s.pipelines {
		names = append(names, p.name)
	}

	s.env = append(s.env, "RELAY_PIPELINES="+strings.Join(names, ","))
	prefix := "PIPELINE_" + strings.ToUpper(name) + "_"
	for _, setting := range append(settings, "DATABASE_URL="+db.URL(), "RELAY_DELIVERY="+delivery, "REPLICATION_SLOT="+name, "ROUTER_TOPIC="+name) {
		s.env = append(s.env, prefix+setting)
	}

	_, err = s.walrelay("migrate", "up", "--pipeline", name)
	s.must(err)
	script, err := s.walrelay("migrate", "role", "--pipeline", name, "--name", relayRole)
	s.must(err)
	db.Exec(s.t, string(script)+"\nALTER ROLE "+relayRole+" PASSWORD '"+harness.Password+"'")
	s.env = append(s.env, prefix+"DATABASE_URL="+harness.SecureURL(db.URL(), relayRole))
	return p
}

// write commits transactions until ctx ends. It does not retry those that fail.
func (p *pipeline) write(ctx context.Context) {
	meanRows := max(1, int(float64(*rate)*commitInterval.Seconds()))
	for n := 0; timing.Sleep(ctx, rand.N(2*commitInterval)) == nil; {
		events := make([]oracle.Event, 1+rand.IntN(2*meanRows-1))
		for i := range events {
			n++
			events[i] = oracle.Event{AggregateType: "Order", AggregateID: fmt.Sprint("k", rand.IntN(keys)), EventType: "OrderPlaced",
				Payload: fmt.Sprintf(`{"n": %d, "pad": "%s"}`, n, strings.Repeat("x", rand.IntN(600)))} // canonical jsonb
		}
		limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), waitLimit)
		_ = p.writer.Commit(limited, events...) // ledger.check resolves unknown outcomes from the table
		cancel()
	}
}

// startLoad starts the writers and the consumers, and returns a function that stops the writers.
func (s *soak) startLoad() (stop func()) {
	var writers, consumers []func(context.Context)
	for _, p := range s.pipelines {
		client := s.kafkaClient(kgo.ConsumeTopics(p.name), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.KeepControlRecords(),
			kgo.FetchMinBytes(1<<20), kgo.FetchMaxWait(2*time.Second), kgo.MetadataMaxAge(15*time.Second)) // few fetches save CPU
		writers, consumers = append(writers, p.write), append(consumers, func(ctx context.Context) {
			for ctx.Err() == nil {
				client.PollFetches(ctx).EachRecord(p.ledger.read)
			}
		})
	}
	s.background(consumers...)
	return s.background(writers...)
}

// awaitDelivery waits until every pipeline has delivered its backlog and a new event.
func (s *soak) awaitDelivery() error {
	var checks []func() error
	for _, p := range s.pipelines {
		from := p.awaited // so that one lost event does not make every later wait time out
		p.awaited, _ = p.ledger.counts()
		checks = append(checks, func() error { return p.ledger.flowing(from, p.awaited) })
	}

	return s.await("events are delivered", func(context.Context) error {
		for i, check := range checks {
			if err := check(); err != nil {
				return fmt.Errorf("%s: %w", s.pipelines[i].name, err)
			}
		}
		return nil
	})
}

// drained fails unless all rows are marked as published and the topic is consumed to its end.
func (s *soak) drained(ctx context.Context, p *pipeline) error {
	pending, err := query[int64](ctx, p.db.URL(), "SELECT id FROM outbox WHERE published_at IS NULL")
	if err != nil {
		return err
	}
	if len(pending) > 0 {
		return fmt.Errorf("%d rows are pending", len(pending))
	}

	ends, err := s.admin.ListEndOffsets(ctx, p.name)
	ends.Each(func(end kadm.ListedOffset) {
		if end.Err != nil || !p.ledger.reached(end.Partition, end.Offset) {
			err = fmt.Errorf("the consumer has not reached %+v", end)
		}
	})
	return err
}

// auditCounts is the part of walrelay audit --json that the ledger can confirm.
type auditCounts struct {
	Published, Found, Missing, Repeats int
	OutOfOrder                         int `json:"out_of_order"`
}

// verify runs the final checks of a pipeline whose writer has stopped.
func (s *soak) verify(p *pipeline) error {
	s.report(p.name, s.await(p.name+" has drained", func(ctx context.Context) error { return s.drained(ctx, p) }))
	table, err := query[outbox.EventID](s.t.Context(), p.db.URL(), "SELECT event_id FROM outbox")
	if err != nil {
		return err
	}

	r := p.ledger.check(table)
	s.log("%s: %d events, %d lost, %d out of order, %d duplicates, %d records of unacknowledged commits lost in a failover",
		p.name, len(table), len(r.Lost), len(r.Swapped), r.Duplicates, len(r.Unexpected))
	out, err := s.walrelay("audit", "--pipeline", p.name, "--strict", "--json", "--since", s.began.UTC().Format(time.RFC3339))
	s.save(p.name+".audit.json", out)
	if err != nil {
		return err
	}

	var got auditCounts
	if err := json.Unmarshal(out, &got); err != nil {
		return fmt.Errorf("parse the audit: %w", err)
	}
	if want := (auditCounts{len(table), len(table) - len(r.Lost), len(r.Lost), r.Duplicates, len(r.Swapped)}); got != want {
		return fmt.Errorf("audit reports %+v, want %+v", got, want)
	}
	s.log("%s: audit agrees", p.name)
	return nil
}
