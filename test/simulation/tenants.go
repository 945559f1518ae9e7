package simulation

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/delivery/batch"
	"walrelay/polling"
	"walrelay/polling/pool"
	"walrelay/postgres/leader"
	"walrelay/postgres/shard"
)

// tenant is a further table on the worker of the outbox. pgfake has one outbox, so a tenant has no rows.
// It otherwise uses the pool as a polling session does: it holds an advisory lock, produces a record to
// its own topic during a turn, waits for Kafka without a turn, and drains after a failure.
type tenant struct {
	*pool.Table
	oid   uint32
	topic string
	acked atomic.Pointer[time.Time] // the last acknowledgement; at first, the start of the process
}

const (
	tenantTopicPrefix = "tenant."
	tenantPause       = 500 * time.Millisecond // between the records of a tenant

	// tenantPatience is how old the last acknowledgement of a healthy tenant may be.
	tenantPatience = tenantPause + time.Second
)

func tenantTopic(i int) string { return fmt.Sprint(tenantTopicPrefix, i) }

func (s Setup) tenantTopics() (names []string) {
	for i := range s.Tenants {
		names = append(names, tenantTopic(i))
	}
	return names
}

// newTenant gives the tenants of each process their own OIDs, so that replicas do not compete for them.
func (p *process) newTenant(in *pool.Pool, i int) *tenant {
	t := &tenant{oid: uint32(100_000 + 100*p.n + i), topic: tenantTopic(i)}
	t.Table = in.Add(t.oid, "")
	t.acked.Store(new(time.Now()))
	return t
}

// run restarts the tenant's session until ctx is cancelled, which also aborts it.
func (t *tenant) run(ctx context.Context) {
	running, stop := context.WithCancel(context.Background())
	enforced := make(chan struct{})
	go func() { t.EnforceAbort(running, ctx); close(enforced) }()

	for ctx.Err() == nil {
		t.session(ctx)
		_ = t.Drain(ctx, ctx) // it returns no error
		t.Close()
		sleep(ctx, 100*time.Millisecond)
	}
	stop()
	<-enforced
}

func (t *tenant) session(ctx context.Context) {
	ctx, end := t.BetweenTurns(ctx)
	defer end()
	conn, err := t.Open(ctx, polling.HostedSession{})
	if err == nil {
		err = t.Acquire(ctx, leader.New(conn.PgConn(), t.oid, shard.ID{}), func() {})
	}

	for err == nil {
		err = t.publish(ctx)
		if err == nil {
			err = t.Wait(ctx, tenantPause)
		}
	}
}

// result receives the outcome of one record.
type result struct {
	done chan struct{}
	err  error
}

func (r *result) Acked(_ uint64, err error) {
	r.err = err
	close(r.done)
}

func (t *tenant) publish(ctx context.Context) error {
	kafka := t.Producer()
	r := &result{done: make(chan struct{})}
	e := t.Records().Acquire()
	e.Record.Topic = t.topic
	e.Record.Key = []byte("key")
	e.Record.Value = []byte("{}")
	if kafka.Produce(e, r, 0) != nil { // the next attempt is soon enough
		kafka.Release(e)
		return nil
	}

	kafka.SendNow()
	for {
		if _, err := t.Await(ctx, batch.Awaited{Acked: r.done}); err != nil {
			return err
		}
		select {
		case <-r.done:
			if r.err == nil {
				t.acked.Store(new(time.Now()))
			}
			return r.err
		default:
		}
	}
}

// stuckTenant leaves the topic of a tenant without a leader for the rest of the scenario. The outbox
// and the other tenants must recover from all other faults nevertheless.
type stuckTenant struct{ Tenant int }

func (a stuckTenant) String() string {
	return fmt.Sprintf("the topic of tenant %d has no leader from now on", a.Tenant)
}

func (a stuckTenant) do(w *world) {
	w.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Metadata, kmsg.Produce}, Topic: tenantTopic(a.Tenant), Partitions: w.allPartitions(),
		Err: kerr.LeaderNotAvailable, Count: -1})
}

func (w *world) allPartitions() (all []int32) {
	for p := range int32(w.plan.Setup.Partitions) {
		all = append(all, p)
	}
	return all
}

// lateTenants returns the tenants of a process that are not stuck and have had no recent acknowledgement.
func (w *world) lateTenants(p *process) (late []int) {
	if p == nil || p.pool == nil {
		return nil
	}

	for i, t := range p.pool.tenants {
		stuck := slices.ContainsFunc(w.plan.Steps, func(s Step) bool {
			a, ok := s.Do.(stuckTenant)
			return ok && a.Tenant == i
		})
		if !stuck && time.Since(*t.acked.Load()) > tenantPatience {
			late = append(late, i)
		}
	}
	return late
}

// awaitTenants checks, after all faults have ended, that the healthy tenants of every process publish.
func (w *world) awaitTenants() {
	for _, r := range w.replicas {
		for deadline := time.Now().Add(time.Minute); len(w.lateTenants(r.process())) > 0; time.Sleep(sampleInterval) {
			w.sample()
			if time.Now().After(deadline) {
				w.violate(Progress, "the healthy tenants %v of replica %d publish nothing", w.lateTenants(r.process()), r.n)
				break
			}
		}
	}
}
