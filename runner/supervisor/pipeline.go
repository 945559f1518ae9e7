package supervisor

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"walrelay/config"
	"walrelay/internal/logonce"
	"walrelay/internal/timing"
	"walrelay/outbox"
	"walrelay/polling/pool"
	"walrelay/postgres/leader"
	"walrelay/relay"
	"walrelay/relay/admission"
	"walrelay/relay/monitor"
)

const (
	minRestartDelay = time.Second
	maxRestartDelay = 30 * time.Second

	// recoveryTime is how long a restarted relay must run before its pipeline stops being reported as
	// failed. Readiness is not enough: a relay is briefly ready before it halts at the same row again.
	recoveryTime = 5 * time.Second
)

// Pipeline keeps one relay running, for a table or one of its shards. Its exported methods are safe
// for concurrent use.
type Pipeline struct {
	Settings config.Pipeline

	group      *Group
	db         *database
	log        *slog.Logger
	pool       *tablePool  // nil unless Settings.Pooled
	pooled     *pool.Table // its place there
	unit       leader.Unit
	assignment assignment
	seen       admission.Memory
	claimed    atomic.Bool
	placed     atomic.Bool // it has been assigned to some replica
	current    atomic.Pointer[instance]
	failure    atomic.Pointer[failure] // nil unless the pipeline is failed
}

// failure is the latest error of a failed pipeline.
type failure struct {
	monitor.Failure
	since time.Time // of the first error, whose text may have differed
}

func (g *Group) newPipeline(settings config.Pipeline, db *database, log *slog.Logger) *Pipeline {
	table, _ := outbox.ParseTable(settings.Config.Outbox.Table) // relay.New reports an invalid name
	unit := leader.NewUnit(table.String(), settings.Shard, max(1, settings.Config.Relay.Shards))
	p := &Pipeline{Settings: settings, group: g, db: db, log: logonce.Scope(log), unit: unit}
	p.assignment.work.pipeline = settings.Name

	if settings.Name != "" {
		p.log = p.log.With("pipeline", settings.Name)
	}
	if settings.Shard != 0 {
		p.log = p.log.With("shard", settings.Shard)
	}
	return p
}

func compare(a, b *Pipeline) int {
	return cmp.Or(cmp.Compare(a.Settings.Name, b.Settings.Name), cmp.Compare(a.Settings.Shard, b.Settings.Shard))
}

// discard closes the Kafka clients of a relay that has not run.
func (p *Pipeline) discard() {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	_ = p.current.Load().relay.Run(ctx)
}

// supervise restarts the relay with exponential backoff until ctx is cancelled.
func (p *Pipeline) supervise(ctx context.Context) error {
	delay := minRestartDelay
	retry := func(err error) bool {
		if ctx.Err() != nil {
			return false
		}

		if p.tableRemoved() {
			delay = removalDelay
		} else if p.fail(err) {
			delay = minRestartDelay
		}

		if errors.As(err, new(conflictError)) || timing.Sleep(ctx, delay) != nil {
			return false
		}

		delay = min(2*delay, maxRestartDelay)
		return true
	}

	for err := p.group.claim(ctx, p); err != nil; err = p.group.claim(ctx, p) {
		if !retry(err) {
			p.discard()
			if p.failure.Load() == nil || p.tableRemoved() {
				return nil // cancelled during the first attempt, or no longer needed
			}
			return err
		}
	}

	for {
		in := p.current.Load()
		// Keep monitoring after the relay fails, because the backlog and the retained WAL keep growing.
		stopMonitor := in.startMonitor()
		err := p.run(ctx, in)
		if in.revoked.Err() != nil && ctx.Err() == nil {
			if err != nil {
				p.log.Warn("the relay did not stop cleanly for the handover", "error", err)
			}
			err = p.newInstance()
		}

		for err != nil && retry(err) {
			err = p.newInstance()
		}

		stopMonitor()
		if p.current.Load() != in {
			continue
		}

		// It was not restarted, because ctx is cancelled.
		if err != nil && p.tableRemoved() {
			return nil
		}
		return err
	}
}

func (p *Pipeline) run(ctx context.Context, in *instance) error {
	defer context.AfterFunc(p.group.aborted, in.relay.Abort)()

	previous := p.failure.Load()
	defer time.AfterFunc(recoveryTime, func() {
		recovered := previous != nil && p.failure.CompareAndSwap(previous, nil)
		if recovered {
			p.log.Info("pipeline restarted")
		}
	}).Stop()

	return in.run(ctx)
}

// fail records err, logs it unless it is a repetition, and reports whether the pipeline was healthy.
func (p *Pipeline) fail(err error) (first bool) {
	now := time.Now()
	f := &failure{Failure: monitor.Failure{Reason: "pipeline_failed", Text: Hints(p.Settings.Name, err.Error()), At: now}, since: now}
	previous := p.failure.Load()
	if previous != nil {
		f.since = previous.since
	}

	if previous != nil && previous.Text == f.Text {
		f.At = previous.At
	} else {
		p.log.Error("pipeline failed", "error", err)
	}

	p.failure.Store(f)
	return previous == nil
}

// Ready returns nil if the relay is ready, either publishing or as a standby that can take over.
func (p *Pipeline) Ready() error {
	in := p.current.Load()
	switch failure, unavailable := p.failure.Load(), p.db.unavailable.Load(); {
	case failure != nil:
		return errors.New(failure.Text)
	case in.relay.Relay == nil || !p.placed.Load() && unavailable == nil:
		return errors.New("starting")
	case unavailable != nil && !in.active():
		return *unavailable
	}

	if err := in.relay.Ready(); err != nil {
		return errors.New(Hints(p.Settings.Name, err.Error()))
	}

	return nil
}

// Status returns the status of the relay, with the phase "failed" if the pipeline has failed.
func (p *Pipeline) Status() (s relay.Status) {
	s.Table = p.Settings.Config.Outbox.Table
	if r := p.current.Load().relay; r.Relay != nil {
		s = r.Status()
	}
	if err := p.Ready(); err != nil {
		s.Ready = false
		s.Reason = err.Error()
	}

	if f := p.failure.Load(); f != nil {
		s.Phase = "failed"
		s.Since = f.since
		s.DownSince = nil // each restart has a new relay
		s.Last = &f.Failure
		s.ToDo = slices.DeleteFunc(s.ToDo, func(t monitor.ToDo) bool { return strings.HasPrefix(t.Text, monitor.NoLeader) })
	}

	return Annotate(p.Settings, s)
}

// Annotate adds to a relay's status what only its pipeline knows.
func Annotate(p config.Pipeline, s relay.Status) relay.Status {
	if p.PollingReason != "" {
		s.Mode = string(relay.Polling)
		s.Why = p.PollingReason
		if s.Poll == nil {
			s.Poll = &monitor.Poll{Interval: p.Config.Polling.Interval.String()}
		}
		s.Poll.Because = p.PollingReason
	}

	for i, t := range s.ToDo {
		s.ToDo[i].Command = Command(p.Name, t.Command)
	}

	return s
}
