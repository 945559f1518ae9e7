package sink

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/plugin/kprom"
)

const (
	// kgo's Produce blocks above this many buffered records. The relay's in-flight limit is far
	// lower, so it never does.
	maxBuffered = 1 << 20

	// Minimum interval between metadata refreshes. A leader change stalls publishing for about
	// twice this long; kgo's default is 5 s.
	metadataMinAge = 250 * time.Millisecond

	// Retries after "unknown topic" before a record fails. This gives a new topic about three
	// seconds to propagate to all brokers.
	unknownTopicRetries = 10

	// Long enough to avoid a reconnect after a quiet minute. kgo may keep a connection for twice
	// this time, and Azure silently drops connections that are idle for four minutes.
	connIdleTimeout = 110 * time.Second
)

// newClient creates a kgo client without a record timeout or retry limit: a record with an unknown
// outcome must be retried. The watchdog reports long waits.
//
// If known addresses are given, the client starts from those, and keeps them until restoreSeeds.
func (p *Producer) newClient(known ...string) (*kgo.Client, error) {
	compression, err := p.cfg.compression()
	if err != nil {
		return nil, err
	}

	opts := []kgo.Opt{
		kgo.SeedBrokers(p.cfg.Brokers...),
		kgo.ClientID(p.cfg.ClientID),
		kgo.SoftwareNameAndVersion("walrelay", "1"),
		kgo.WithHooks(
			p.connectivity,
			p.failures,
			p.throttle,
			kprom.NewMetrics("walrelay", kprom.Subsystem("kafka"), kprom.Registerer(p.reg)),
		),
		kgo.DisableClientMetrics(), // Close would wait to send the last telemetry (KIP-714)
		kgo.ConnIdleTimeout(connIdleTimeout),
		kgo.MetadataMinAge(metadataMinAge),
		kgo.RetryBackoffFn(backoff),
		kgo.BrokerMaxWriteBytes(p.cfg.requestBytes(p.mode.maxBatchBytes())),

		kgo.RequiredAcks(kgo.AllISRAcks()), // kgo enables idempotence by default
		kgo.RecordPartitioner(p.cfg.Partitioner.forClient()),
		compression,
		kgo.ProducerLinger(p.cfg.Linger),
		kgo.ProducerBatchMaxBytesFn(p.topics.batchLimit),
		kgo.UnknownTopicRetries(unknownTopicRetries),
	}

	opts = slices.Concat(opts, p.cfg.eventHubsOptions(), p.mode.clientOptions(), p.opts, p.guardOptions())
	if len(known) > 0 {
		opts = append(opts, kgo.SeedBrokers(known...))
	}

	client, err := kgo.NewClient(opts...)
	if err != nil {
		return nil, fmt.Errorf("create the kafka client: %w", err)
	}

	if len(known) == 0 {
		p.seeds.Attach(client)
	}
	return client, nil
}

// backoff starts at 50 ms and doubles with each failure up to 1 s, with 20% jitter.
func backoff(failures int) time.Duration {
	d := min(50*time.Millisecond<<min(max(failures-1, 0), 5), time.Second)
	return time.Duration(float64(d) * (0.8 + 0.4*rand.Float64()))
}

// onClientLog reports if a broker lacks the batch that precedes the current one, usually after an
// unclean leader election or a disk failure. kgo continues in order under a new epoch. The producer
// cannot recover the lost records.
//
// kgo.ProducerOnDataLossDetected omits the error, and also fires for two that are no sign of a loss.
// INVALID_PRODUCER_EPOCH means that the batch was sent under an epoch which kgo has since replaced. For
// INVALID_PRODUCER_ID_MAPPING, see replaceForgottenID.
func (p *Producer) onClientLog(msg string, keyvals []any) {
	p.mode.onClientLog(msg, keyvals)
	if !strings.HasSuffix(msg, logSequenceResetSuffix) {
		return
	}
	if err := logValue[error](keyvals, "err"); errors.Is(err, kerr.InvalidProducerEpoch) || errors.Is(err, kerr.InvalidProducerIDMapping) {
		return
	}

	p.metrics.dataLoss.Add(1)
	p.log.Error("kafka lost acknowledged records: check for unclean leader elections and lost disks",
		"topic", logValue[string](keyvals, "topic"), "partition", logValue[int32](keyvals, "partition"))
}
