package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/internal/localdev"
	"walrelay/internal/localdev/child"
	"walrelay/test/harness/refusing"
)

const (
	noTopic   = "not a topic!" // the relay rejects this name before producing
	refuse    = "refuse-this"  // header value that makes kfake reject the batch
	fakeClean = "no poison, kfake"
	rejected  = "1 in 10,000 rejected, kfake"
)

// poisonCase describes a backlog in which some rows cannot be published.
type poisonCase struct {
	what      string
	overrides overrides
	bad       int    // every bad-th row is unpublishable
	scope     string // RELAY_POISON_SCOPE
}

// rejections measures the cost of records that only the broker finds invalid. It uses kfake, which
// can reject records on demand.
func (b *bench) rejections(ctx context.Context) error {
	broker, err := localdev.StartBroker(localdev.BrokerOptions{Partitions: partitions})
	if err != nil {
		return err
	}
	defer broker.Close()

	refusing.Requests(broker.Cluster(), kerr.InvalidRecord, func(req *kmsg.ProduceRequest) bool { return refusing.Contains(req, refuse) })
	withFake := *b
	withFake.broker = &fake{running: broker}
	withFake.target = kafkaTarget{addr: broker.Addr()}
	withFake.client, err = kgo.NewClient(kgo.SeedBrokers(broker.Addr()))
	if err != nil {
		return fmt.Errorf("create a Kafka client: %w", err)
	}
	defer withFake.client.Close()

	withFake.admin = kadm.NewClient(withFake.client)
	defer func() { b.result = withFake.result }()
	for range b.rounds {
		if err := withFake.drainPoisoned(ctx, []poisonCase{
			{what: fakeClean, scope: "row"},
			{what: rejected, overrides: overrides{headers: fmt.Sprintf(`CASE WHEN n %% 10000 = 0 THEN '{"note": "%s"}'::jsonb END`, refuse)}, bad: 10_000, scope: "row"},
		}); err != nil {
			return err
		}
		pair := withFake.result.Poisoned[len(withFake.result.Poisoned)-2:]
		withFake.result.record("1 in 10,000 rows rejected by the broker (kfake) ÷ none", pair[1].Settled/pair[0].Settled, "")
	}
	return nil
}

func (b *bench) drainPoisoned(ctx context.Context, all []poisonCase) error {
	for _, p := range all {
		d, err := b.database(ctx, fmt.Sprintf("poison_%s_%d", p.scope, len(b.result.Poisoned)))
		if err != nil {
			return err
		}
		f, err := d.drainPoisoned(ctx, p)
		if err := errors.Join(err, d.close()); err != nil {
			return fmt.Errorf("%s: %w", p.what, err)
		}
		b.logDrain(f)
		b.result.Poisoned = append(b.result.Poisoned, f)
	}
	return nil
}

// drainPoisoned drains the backlog and verifies that each row is published or dead-lettered.
func (d *database) drainPoisoned(ctx context.Context, p poisonCase) (drainResult, error) {
	ctx, cancel := context.WithTimeout(ctx, drainLimit)
	defer cancel()
	f := drainResult{What: p.what, Socket: d.socket, Rows: d.rows}
	if err := d.slots(ctx, "drain"); err != nil {
		return f, err
	}
	if err := d.fill(ctx, d.rows, perTransaction, p.overrides); err != nil {
		return f, err
	}

	id, err := d.lastRow(ctx)
	if err != nil {
		return f, err
	}

	r, err := d.start(ctx, launch{
		url:   d.url(),
		slot:  d.slot("drain"),
		after: "mark",
		env:   []string{"RELAY_POISON_SCOPE=" + p.scope, "KAFKA_COMPRESSION=none"},
	})
	if err != nil {
		return f, err
	}
	defer d.deleteTopics(r.topic)
	defer r.Kill()

	s, err := d.follow(ctx, r, 1)
	if err != nil {
		return f, err
	}

	s.last = sample{rows: int64(d.rows)}
	s.last.at, err = d.settled(ctx, id, "mark")
	if err != nil {
		return f, errors.Join(err, r.checkRunning())
	}

	s.last.cpu, err = child.CPU(r.Pid())
	if err != nil {
		return f, err
	}

	f.Peak, err = child.Peak(r.Pid())
	if err != nil {
		return f, err
	}

	f.Settled = s.rate(s.last)
	f.CPU = s.cpu()
	f.FromStart = s.last.at.Sub(r.started).Seconds()
	if err := r.stop(); err != nil {
		return f, err
	}
	return f, d.verifyPoisoned(ctx, r.topic, p)
}

// verifyPoisoned checks that exactly the bad rows are dead-lettered and the rest are published.
func (d *database) verifyPoisoned(ctx context.Context, topic string, p poisonCase) error {
	bad := 0
	if p.bad > 0 {
		bad = d.rows / p.bad
	}

	var deadLetters int
	if err := d.conn.QueryRow(ctx, "SELECT count(*) FROM outbox_dead_letter WHERE topic = $1 OR headers->>'note' = $2",
		noTopic, refuse).Scan(&deadLetters); err != nil {
		return fmt.Errorf("count dead letters: %w", err)
	}

	var all int
	if err := d.conn.QueryRow(ctx, "SELECT count(*) FROM outbox_dead_letter").Scan(&all); err != nil {
		return fmt.Errorf("count dead letters: %w", err)
	}
	if deadLetters != bad || all != bad {
		return fmt.Errorf("got %d dead letters, %d of them bad rows; want %d", all, deadLetters, bad)
	}

	arrived, err := d.distinct(ctx, topic)
	if err == nil && arrived != d.rows-bad {
		err = fmt.Errorf("got %d events on topic %s, want %d", arrived, topic, d.rows-bad)
	}
	return err
}

// distinct counts the distinct event ids in a topic.
func (d *database) distinct(ctx context.Context, topic string) (int, error) {
	n, err := d.recordCount(ctx, topic)
	if err != nil {
		return 0, err
	}

	client, err := kgo.NewClient(kgo.SeedBrokers(d.broker.Addr()), kgo.ConsumeTopics(topic))
	if err != nil {
		return 0, fmt.Errorf("create a consumer: %w", err)
	}
	defer client.Close()

	seen := make(map[string]struct{}, n)
	for read := int64(0); read < n; {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err0(); err != nil {
			return 0, fmt.Errorf("read topic %s: %w", topic, err)
		}

		fetches.EachRecord(func(r *kgo.Record) {
			read++
			for _, h := range r.Headers {
				if h.Key == "event_id" {
					seen[string(h.Value)] = struct{}{}
				}
			}
		})
	}
	return len(seen), nil
}
