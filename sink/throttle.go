package sink

import (
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// throttleQuiet is the time without a delay after which throttling counts as over. It spans several
// of Kafka's default quota windows of 11 s, so that a relay near its quota logs one incident.
const throttleQuiet = 30 * time.Second

// throttle tracks the delays with which brokers enforce quotas (KIP-219). They are not errors, so
// they would otherwise show only as lag.
type throttle struct {
	log    *slog.Logger
	remedy string

	mu struct {
		sync.Mutex
		since time.Time     // start of the current incident, or zero
		until time.Time     // end of the latest delay
		total time.Duration // overlapping delays count once
	}
}

// OnBrokerThrottle is called by kgo for each response that has a throttle time.
func (t *throttle) OnBrokerThrottle(broker kgo.BrokerMetadata, delay time.Duration, _ bool) {
	t.report(delay, "broker", kgo.NodeName(broker.NodeID), "delay", delay)
}

// report records a delay, or a rejection without one, and logs attrs if it starts an incident.
func (t *throttle) report(delay time.Duration, attrs ...any) {
	if t.record(time.Now(), delay) {
		t.log.Warn("kafka is throttling the relay: a quota is exceeded", append(attrs, "remedy", t.remedy)...)
	}
}

// record adds a delay and reports whether it starts an incident.
func (t *throttle) record(now time.Time, delay time.Duration) (first bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if until := now.Add(delay); until.After(t.mu.until) {
		t.mu.total += min(delay, until.Sub(t.mu.until))
		t.mu.until = until
	}

	first = t.mu.since.IsZero()
	if first {
		t.mu.since = now
	}
	return first
}

// tick ends an incident after throttleQuiet.
func (t *throttle) tick(now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if !t.mu.since.IsZero() && now.Sub(t.mu.until) >= throttleQuiet {
		t.log.Info("kafka is no longer throttling the relay", "after", t.mu.until.Sub(t.mu.since).Round(time.Second))
		t.mu.since = time.Time{}
	}
}

// delayEnd returns the end of the latest delay, which may be in the future.
func (t *throttle) delayEnd() time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.until
}

func (t *throttle) seconds() float64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.total.Seconds()
}

func (c Config) quotaHint() string {
	if c.isEventHubs() {
		return eventHubsQuotaHint
	}
	return fmt.Sprintf("raise producer_byte_rate or request_percentage for the relay's user or client id %q with kafka-configs.sh", c.ClientID)
}

// ThrottledSince returns when brokers began to delay the producer to enforce a quota. It is zero if
// they have not done so for 30 seconds.
func (p *Producer) ThrottledSince() time.Time {
	p.throttle.mu.Lock()
	defer p.throttle.mu.Unlock()
	return p.throttle.mu.since
}
