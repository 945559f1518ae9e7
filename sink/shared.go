package sink

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"walrelay/internal/timing"
)

// shared is an at-least-once producer for several sources, each of which has a Lane. The records of
// one lane may wait for a partition while those of the others pass. Produce must still not be called
// concurrently with itself.
type shared struct {
	atLeastOnce
	requests *requestTracker

	mu struct {
		sync.Mutex // also guards the state of the lanes, and topic.use
		lanes      map[*Lane]struct{}
	}
}

// Shared is a Producer that is used through lanes.
type Shared struct {
	*Producer
	state *shared
}

// NewShared is like New, for at-least-once delivery.
func NewShared(cfg Config, reg prometheus.Registerer, log *slog.Logger, opts ...kgo.Opt) (*Shared, error) {
	s := &shared{requests: newRequestTracker()}
	s.mu.lanes = make(map[*Lane]struct{})
	cfg.Transactional = false

	p, err := New(cfg, reg, log, append([]kgo.Opt{kgo.WithHooks(s.requests)}, opts...)...)
	if err != nil {
		return nil, err
	}

	s.p = p
	p.mode = s
	p.failures.onRecord = s.attribute
	return &Shared{p, s}, nil
}

// Run is Producer.Run, and also passes the producer's signals to every lane.
func (s *Shared) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return s.Producer.Run(ctx) })

	for {
		select {
		case <-ctx.Done():
			return g.Wait()
		case <-s.wake:
			s.state.wakeLanes()
		}
	}
}

// risksOrder reports whether a produce request may be delayed in the network or in a broker, with the
// records of a lane that has not abandoned them. If the client were replaced now, they could be written
// after the newer events of their keys.
func (s *shared) risksOrder() bool {
	if !s.requests.overdue() {
		return false
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	for l := range s.mu.lanes {
		if l.records.Load() > 0 && !l.abandoned {
			return true
		}
	}
	return false
}

func (s *shared) wakeLanes() {
	s.mu.Lock()
	defer s.mu.Unlock()

	for l := range s.mu.lanes {
		notify(l.wake)
	}
}

// attribute counts a failed attempt for the lanes whose records it may concern.
func (s *shared) attribute(f Refusal) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for l := range s.mu.lanes {
		if l.records.Load() == 0 {
			continue
		}

		if own := l.topics[f.Topic]; f.Topic == "" || own != nil && own.records > 0 {
			counts := map[string]uint64{}
			maps.Copy(counts, l.refusals) // Refusals has returned the old map
			counts[f.Reason]++
			l.refusals = counts
			if !f.At.IsZero() {
				l.lastRefusal = f
			}
		}
	}
}

// errPostponed means that the client was not replaced, and that the caller must ask again later.
var errPostponed = errors.New("the replacement of the kafka client is postponed")

// replaceClient does not wait for an unavailable partition, which would block all lanes. It abandons
// the records that make no progress for abandonGrace, unless they could still be written.
func (s *shared) replaceClient(ctx context.Context, reason string) error {
	p := s.p
	if len(p.replacement.force) > 0 {
		return p.replaceClient(ctx, reason)
	}
	if s.risksOrder() {
		return errPostponed
	}

	p.replacement.draining.Store(true)
	defer notify(p.wake)
	defer p.replacement.draining.Store(false)

	for left, changed := p.outstanding.Load(), time.Now(); left > 0 && time.Since(changed) < abandonGrace && len(p.replacement.force) == 0; {
		if timing.Sleep(ctx, drainInterval) != nil {
			return ctx.Err()
		}
		if now := p.outstanding.Load(); now != left {
			left = now
			changed = time.Now()
		}
	}

	if s.risksOrder() && len(p.replacement.force) == 0 {
		return errPostponed
	}

	s.restartStalled()
	return p.replaceClient(ctx, reason)
}

// drainInterval is how often replaceClient counts the outstanding records.
const drainInterval = 5 * time.Millisecond

func (s *shared) retireClient(ctx context.Context) error {
	return s.tryReplaceClient(ctx, retireReason)
}

// tryReplaceClient is replaceClient for a request that is repeated until it has had an effect.
func (s *shared) tryReplaceClient(ctx context.Context, reason string) error {
	if err := s.replaceClient(ctx, reason); !errors.Is(err, errPostponed) {
		return err
	}
	return nil
}
