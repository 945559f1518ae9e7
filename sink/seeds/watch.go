package seeds

import (
	"context"
	"fmt"
	"net"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// slowAfter is how long the client may wait for a bootstrap address before all are probed.
const slowAfter = time.Second

// errLeftOut wraps net.ErrClosed, after which kgo retries a request. It would not after a canceled context.
var errLeftOut = fmt.Errorf("the address does not respond: %w", net.ErrClosed)

func (s *Selector) suspect() {
	select {
	case s.suspicion <- struct{}{}:
	default:
	}
}

// watch ends the attempts to connect to an address when it is left out, because kgo closes only the connections that
// have completed their handshake. Later attempts are for a broker that advertises the same address, and are not affected.
func (s *Selector) watch(dial dialFunc) dialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		s.mu.Lock()
		u, used := s.mu.inUse[address]
		s.mu.Unlock()
		if !used {
			return dial(ctx, network, address)
		}

		slow := time.AfterFunc(slowAfter, s.suspect)
		defer slow.Stop()

		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		stop := context.AfterFunc(u.ctx, cancel)
		defer stop()

		conn, err := dial(ctx, network, address)
		if err != nil && u.ctx.Err() != nil {
			return nil, errLeftOut
		}
		if err != nil {
			return nil, err
		}

		s.mu.Lock()
		defer s.mu.Unlock()
		s.mu.handshakes[conn] = context.AfterFunc(u.ctx, func() { _ = conn.Close() })
		return conn, nil
	}
}

// hooks observes the client's use of the bootstrap addresses, whose node ids are negative.
type hooks struct{ *Selector }

// OnBrokerConnect is called by kgo after each connection attempt, including its handshake.
func (h hooks) OnBrokerConnect(broker kgo.BrokerMetadata, _ time.Duration, conn net.Conn, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if keepOpen := h.mu.handshakes[conn]; keepOpen != nil {
		keepOpen()
		delete(h.mu.handshakes, conn)
	}
	if err != nil && broker.NodeID < 0 && len(h.listLocked()) < len(h.addresses) {
		h.suspect() // an address that was left out may now be the only one that works
	}
}

func (h hooks) OnBrokerWrite(broker kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, err error) {
	if err == nil && isWatched(broker, key) {
		h.setTimer(broker.NodeID, time.AfterFunc(slowAfter, h.suspect))
	}
}

func (h hooks) OnBrokerRead(broker kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if isWatched(broker, key) {
		h.setTimer(broker.NodeID, nil)
	}
}

// isWatched includes the lookups at the brokers that the client knows, which usually have the same addresses. Their other
// requests can have a reason to take long.
func isWatched(broker kgo.BrokerMetadata, key int16) bool {
	return broker.NodeID < 0 || key == kmsg.Metadata.Int16() || key == kmsg.ApiVersions.Int16()
}

func (h hooks) setTimer(node int32, timer *time.Timer) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if earlier := h.mu.requests[node]; earlier != nil {
		earlier.Stop()
	}
	h.mu.requests[node] = timer
}
