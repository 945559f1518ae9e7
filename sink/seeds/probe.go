package seeds

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/internal/timing"
	"walrelay/sink/clusterid"
	"walrelay/sink/kafkameta"
)

const (
	probeTimeout  = 10 * time.Second
	probeInterval = time.Minute     // until all addresses have responded to one probe
	rest          = 5 * time.Second // after a needless probe, so that slow brokers do not get one for each request
)

// These periods begin when the first address responds.
const (
	responderGrace = 200 * time.Millisecond  // until Responders returns
	grace          = 500 * time.Millisecond  // until the first record no longer waits for the comparison
	tolerance      = 1500 * time.Millisecond // until a relay leaves out the others, which may only be distant
)

// Compare requests the first probe, and returns a channel that is closed when the addresses that respond are known to be
// in one cluster.
func (s *Selector) Compare() <-chan struct{} {
	s.suspect()
	return s.compared
}

// Run probes the addresses when necessary, until ctx is canceled. It returns an error if they belong to different clusters,
// unless all have been in one before: a move by DNS does not reach every name at the same time.
func (s *Selector) Run(ctx context.Context) error {
	compared := sync.OnceFunc(func() { close(s.compared) })
	if len(s.addresses) < 2 {
		compared()
		return nil
	}

	var retry <-chan time.Time
	for attempt, reached := 0, false; ; attempt++ {
		select {
		case <-ctx.Done():
			return nil
		case <-s.suspicion:
		case <-retry:
		}

		responses, err := s.probe(ctx, compared)
		if err != nil {
			return fmt.Errorf("%w: %s", err, clusterid.Advice)
		}

		select {
		case <-s.suspicion: // it arose during the probe
		default:
		}

		reached = reached || responses > 0
		switch {
		case !reached:
			retry = time.After(min(50*time.Millisecond<<min(attempt, 5), time.Second))
		case responses < len(s.addresses):
			retry = time.After(probeInterval)
		case attempt > 0:
			retry = nil
			_ = timing.Sleep(ctx, rest) // the next select notices a cancellation
		}
	}
}

// probe compares the cluster ids of the addresses, and leaves out those that hang, unless none responds. An address that
// fails at once stays, because kgo then tries the next. probe calls compared at most grace after the first response.
func (s *Selector) probe(ctx context.Context, compared func()) (responses int, err error) {
	began := time.Now()
	answers, stop := s.ask(ctx, probeTimeout, s.addresses)
	defer stop()

	var ids clusterid.Comparison
	var released, overdue <-chan time.Time
	hanging := slices.Clone(s.addresses)
	for left := len(s.addresses); left > 0; {
		select {
		case <-overdue:
			s.leaveOut(hanging)
		case <-released:
			compared()
		case a := <-answers:
			left--
			if a.responded || time.Since(began) < slowAfter {
				hanging = slices.DeleteFunc(hanging, func(address string) bool { return address == a.address })
			}
			if !a.responded {
				continue
			}

			if err := ids.Add(a.address, a.clusterID); err != nil && !s.agreed {
				return 0, err
			}
			responses++
			if responses == 1 {
				released = time.After(grace)
				overdue = time.After(s.tolerance)
			}
		}
	}

	if responses == 0 || ctx.Err() != nil {
		s.leaveOut(nil)
		return 0, nil
	}

	s.agreed = s.agreed || responses == len(s.addresses)
	s.leaveOut(hanging)
	s.report(hanging)
	compared()
	return responses, nil
}

// report logs what has changed since the previous probe.
func (s *Selector) report(hanging []string) {
	for _, address := range s.addresses {
		switch hangs, hung := slices.Contains(hanging, address), slices.Contains(s.reported, address); {
		case hangs && !hung:
			s.log.Warn("an address of KAFKA_BROKERS does not respond: using the others until it does", "address", address,
				"remedy", "check that broker and the network path to it, or remove the address")
		case hung && !hangs:
			s.log.Info("an address of KAFKA_BROKERS is in use again", "address", address)
		}
	}
	s.reported = hanging
}

// Responders returns the addresses that respond within limit with an accepted cluster id. The fastest alone would not do,
// because it may be a former coordinator that is cut off from the controller.
func (s *Selector) Responders(ctx context.Context, limit time.Duration, addresses []string, accept func(clusterID string) bool) []string {
	ctx, end := context.WithCancel(ctx)
	defer end()

	answers, stop := s.ask(ctx, limit, addresses)
	defer stop()

	accepted := make(map[string]bool)
	for range addresses {
		if a := <-answers; a.responded && accept(a.clusterID) {
			accepted[a.address] = true
			time.AfterFunc(responderGrace, end)
		}
	}
	return slices.DeleteFunc(slices.Clone(addresses), func(address string) bool { return !accepted[address] })
}

type answer struct {
	address   string
	responded bool
	clusterID string
}

// ask sends one answer for each address within limit. It has a client of its own, because one unreachable address must
// not count as an outage. The attached client reports connection errors.
func (s *Selector) ask(ctx context.Context, limit time.Duration, addresses []string) (_ <-chan answer, stop func()) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	answers := make(chan answer, len(addresses))

	var group sync.WaitGroup
	for _, address := range addresses {
		group.Go(func() {
			resp, err := s.metadata(ctx, address)
			answers <- answer{address: address, responded: err == nil, clusterID: clusterid.Of(resp)}
		})
	}

	return answers, func() {
		cancel()
		group.Wait()
	}
}

func (s *Selector) metadata(ctx context.Context, address string) (*kmsg.MetadataResponse, error) {
	client, err := kgo.NewClient(append(slices.Clip(s.connect), kgo.SeedBrokers(address))...)
	if err != nil {
		return nil, err
	}
	defer client.Close()

	return kafkameta.Request().RequestWith(ctx, client.SeedBrokers()[0])
}
