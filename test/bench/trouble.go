package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/test/harness/delay"
	"walrelay/test/harness/kraft"
)

// The cases of section tenants.
const (
	costCase    = "cost"
	troubleCase = "trouble"
	distantCase = "distant"
	restartCase = "restart"
)

const (
	troubledFleet = 200
	troubleLimit  = 2000 // ms; the target for the p99 of the healthy tenants

	distantFleet = 80

	// failingBroker is the node id of the broker that is killed.
	failingBroker = 2
)

// troubledTenants measures the healthy half of the tenants while the other half is in trouble.
func (b *bench) troubledTenants(ctx context.Context) error {
	return b.withFleet(ctx, &fleet{size: troubledFleet}, 2*b.measuredEvents(),
		(*fleet).measureStartup, (*fleet).measureLocked, (*fleet).measureUnreachable)
}

// measureHealthy loads the second half of the tenants.
func (f *fleet) measureHealthy(ctx context.Context, trouble string) error {
	events, err := f.commit(ctx, f.measuredEvents(), f.size/2, f.size)
	if err == nil {
		err = f.awaitEvents(ctx, events)
	}
	if err != nil {
		return err
	}

	l := events.summary(0)
	f.record("p50 of the others while half "+trouble, l.P50, "ms")
	f.record("p99 of the others while half "+trouble, l.P99, "ms")
	if l.P99 > troubleLimit {
		f.logf("WARNING: that misses the target of %d ms", troubleLimit)
	}
	return nil
}

// writeTroubled returns the statements that insert an event for each tenant of the first half.
func (f *fleet) writeTroubled(topic func(tenant int) string) string {
	var sql strings.Builder
	for i := range f.size / 2 {
		fmt.Fprintf(&sql, "INSERT INTO %s (aggregate_type, aggregate_id, event_type, topic, payload) VALUES ('order', '1', 'OrderCreated', '%s', '{}');",
			tenantTable(i), topic(i))
	}
	return sql.String()
}

// troubledPendingSQL counts the pending rows of the first half of the tenants.
func (f *fleet) troubledPendingSQL() string {
	var counts []string
	for i := range f.size / 2 {
		counts = append(counts, "(SELECT count(*) FROM "+tenantTable(i)+" WHERE published_at IS NULL)")
	}
	return "SELECT " + strings.Join(counts, " + ")
}

// measureLocked locks half of the tables in one transaction, just after each has received an event, so
// that the relay tries to read all of them.
func (f *fleet) measureLocked(ctx context.Context) error {
	topic := f.relay.topic + ".locked"
	if err := f.topic(ctx, topic); err != nil {
		return err
	}
	defer f.deleteTopics(topic)

	locker, err := pgx.Connect(ctx, f.adminURL())
	if err != nil {
		return fmt.Errorf("connect: %w", err)
	}
	defer locker.Close(context.WithoutCancel(ctx))

	var tables []string
	for i := range f.size / 2 {
		tables = append(tables, tenantTable(i))
	}

	sql := "BEGIN; " + f.writeTroubled(func(int) string { return topic }) + "COMMIT; BEGIN; LOCK TABLE " + strings.Join(tables, ", ")
	if _, err := locker.Exec(ctx, sql); err != nil {
		return fmt.Errorf("lock the tables: %w", err)
	}
	if err := f.measureHealthy(ctx, "are locked"); err != nil {
		return err
	}

	var pending int
	if err := locker.QueryRow(ctx, f.troubledPendingSQL()).Scan(&pending); err != nil {
		return fmt.Errorf("count pending rows: %w", err)
	}

	f.record("locked tables with a pending row", float64(pending), "")
	if _, err := locker.Exec(ctx, "ROLLBACK"); err != nil {
		return fmt.Errorf("unlock the tables: %w", err)
	}
	return f.awaitSQL(ctx, "the unlocked tables", f.troubledPendingSQL()+" = 0")
}

// measureUnreachable gives half of the tenants a topic on a second broker, and kills that. Their
// partitions are first unreachable, and have no leader once the controller has fenced the broker.
func (f *fleet) measureUnreachable(ctx context.Context) error {
	first, isKafka := f.broker.(*kraft.Broker)
	if !isKafka {
		f.logf("skipping the unreachable partitions, which need Apache Kafka")
		return nil
	}

	second, err := first.Join(ctx, failingBroker, kraft.With(f.listener(nearListener, "")), kraft.With(f.listener(distantListener, "")), kraft.ShortLived())
	if err != nil {
		return err
	}
	defer second.Close()

	topic := func(tenant int) string { return fmt.Sprintf("%s.%d", f.relay.topic, tenant) }
	req := kmsg.NewPtrCreateTopicsRequest()
	names := []string(nil)
	for i := range f.size / 2 {
		names = append(names, topic(i))
		req.Topics = append(req.Topics, kmsg.CreateTopicsRequestTopic{Topic: topic(i), NumPartitions: -1, ReplicationFactor: -1,
			ReplicaAssignment: []kmsg.CreateTopicsRequestTopicReplicaAssignment{{Replicas: []int32{failingBroker}}}})
	}

	resp, err := req.RequestWith(ctx, f.client)
	for i := 0; err == nil && i < len(resp.Topics); i++ {
		err = kerr.ErrorForCode(resp.Topics[i].ErrorCode)
	}
	if err != nil {
		return fmt.Errorf("create topics on the second broker: %w", err)
	}
	defer f.deleteTopics(names...)
	if err := execute(ctx, f.adminURL(), f.writeTroubled(topic)); err != nil {
		return err
	}
	if err := f.awaitSQL(ctx, "the events for the second broker", f.troubledPendingSQL()+" = 0"); err != nil {
		return err
	}
	if err := errors.Join(second.Kill(), execute(ctx, f.adminURL(), f.writeTroubled(topic))); err != nil {
		return err
	}
	if err := f.measureHealthy(ctx, "have no reachable partition"); err != nil {
		return err
	}
	return f.awaitSQL(ctx, "a pending row in each of those tables", fmt.Sprintf("%s = %d", f.troubledPendingSQL(), f.size/2))
}

// distantTenants measures the latency with a distant PostgreSQL, for each number of workers.
func (b *bench) distantTenants(ctx context.Context) error {
	proxy, err := delay.Listen()
	if err != nil {
		return err
	}
	defer proxy.Close()

	for _, workers := range b.poolWorkers {
		proxy.SetRoundTrip(0) // the start of the sessions is not measured
		configure := func(f *fleet) error { return f.connectThrough(proxy) }
		measure := func(f *fleet, ctx context.Context) error {
			proxy.SetRoundTrip(postgresRoundTrip)
			events, err := f.commit(ctx, f.latencyEvents(tenantRate), 0, f.size)
			if err == nil {
				err = f.awaitEvents(ctx, events)
			}
			if err != nil {
				return err
			}

			l := events.summary(len(events.sent) - f.measuredEvents())
			name := fmt.Sprintf("PostgreSQL %v away, %d workers: ", postgresRoundTrip, workers)
			f.record(name+"p50", l.P50, "ms")
			f.record(name+"p99", l.P99, "ms")
			return nil
		}

		f := &fleet{size: distantFleet, configure: configure, env: []string{"RELAY_POOL_WORKERS=" + strconv.Itoa(workers)}}
		if err := b.withFleet(ctx, f, b.latencyEvents(tenantRate), (*fleet).measureStartup, measure); err != nil {
			return err
		}
	}
	return nil
}
