package sink

import (
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// Azure Event Hubs enforces a quota by delaying produce requests, and returns POLICY_VIOLATION for one whose delay
// would exceed its timeout (Event Hubs documentation, Apache Kafka troubleshooting guide).
//
// kgo does not retry that code, so the records fail with class Session. As after any failure, their generation keeps
// later records from overtaking them, and the next session skips the rows that were acknowledged.

const (
	// Event Hubs requires more than 20 s, and recommends 30 to 60 s. A longer one would approach stallTimeout.
	eventHubsProduceTimeout = 30 * time.Second

	eventHubsQuotaHint = "add throughput units or processing units to the namespace, or raise the limit of the relay's application group"
)

// ErrOverQuota fails a record, after which no later record of its partition was acknowledged. It does not wrap
// kerr.PolicyViolation, which has class Row.
var ErrOverQuota = errors.New("a quota of Azure Event Hubs is exceeded (POLICY_VIOLATION): " + eventHubsQuotaHint)

// isEventHubs recognizes Azure Event Hubs by its host names or its fixed user name.
func (c Config) isEventHubs() bool {
	return c.SASL.Username == "$ConnectionString" || slices.ContainsFunc(c.Brokers, func(broker string) bool {
		return strings.Contains(strings.ToLower(broker), ".servicebus.")
	})
}

func (c Config) eventHubsOptions() []kgo.Opt {
	if !c.isEventHubs() {
		return nil
	}
	return []kgo.Opt{kgo.ProduceRequestTimeout(eventHubsProduceTimeout)}
}

// checkQuota reports throttling and returns ErrOverQuota if that is what the error of a produce request means.
// Otherwise it returns err.
func (p *Producer) checkQuota(err error) error {
	if !errors.Is(err, kerr.PolicyViolation) || !p.cfg.isEventHubs() {
		return err
	}

	p.throttle.report(0, "reason", kerr.PolicyViolation.Message)
	return ErrOverQuota
}
