package sink

import (
	"context"
	"errors"
	"fmt"
	"net"
	"reflect"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	needsIdempotence = "retries keep their order only with an idempotent producer and acks=all"
	failsEarly       = "a record that the client fails by itself can be overtaken by the next one"
)

// reservedOptions are the kgo options that a caller may not change, by their name in
// kgo.Client.OptValue.
var reservedOptions = []struct{ name, why string }{
	{"RequiredAcks", needsIdempotence},
	{"DisableIdempotentWrite", needsIdempotence},
	{"AllowIdempotentProduceCancellation", failsEarly},
	{"RecordRetries", failsEarly},
	{"RecordDeliveryTimeout", failsEarly},
	{"MaxBufferedRecords", failsEarly},
	{"MaxBufferedBytes", failsEarly},
	{"ManualFlushing", "the relay decides when records are sent"},
	{"ProducerBatchMaxBytes", "set KAFKA_MAX_MESSAGE_BYTES instead"},
	{"RecordPartitioner", "set KAFKA_PARTITIONER or ROUTER_PARTITION instead"},
	{"DefaultProduceTopicAlways", "set ROUTER_TOPIC instead"},
	{"TransactionalID", "set RELAY_DELIVERY and KAFKA_TRANSACTIONAL_ID instead"},
	{"ProducerOnDataLossDetected", "the relay reports lost records through this callback"},
}

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// callerOptions holds the settings that the producer wraps with its ordering guards.
type callerOptions struct {
	dial   dialFunc
	logger kgo.Logger // may be nil
}

// readOptions returns the dialer and the logger that opts select, or an error if they change a
// reserved option. Options are opaque, so it compares two clients, neither of which connects.
func readOptions(brokers []string, opts []kgo.Opt) (callerOptions, error) {
	// Functions cannot be compared, so these defaults are replaced with values that can.
	base := []kgo.Opt{kgo.SeedBrokers(brokers...), kgo.DisableClientMetrics(), kgo.RecordPartitioner(nil), kgo.ProducerBatchMaxBytes(minBatchLimit + 1)}
	plain, err := kgo.NewClient(base...)
	if err != nil {
		return callerOptions{}, fmt.Errorf("create the kafka client: %w", err)
	}
	defer plain.Close()
	custom, err := kgo.NewClient(slices.Concat(base, opts)...)
	if err != nil {
		return callerOptions{}, fmt.Errorf("create the kafka client: %w", err)
	}
	defer custom.Close()
	var errs []error
	for _, o := range reservedOptions {
		if !reflect.DeepEqual(plain.OptValues(o.name), custom.OptValues(o.name)) {
			errs = append(errs, fmt.Errorf("the Kafka client option kgo.%s is not supported: %s", o.name, o.why))
		}
	}
	logger, _ := custom.OptValue(kgo.WithLogger).(kgo.Logger)
	return callerOptions{dial: custom.OptValue(kgo.Dialer).(dialFunc), logger: logger}, errors.Join(errs...)
}

// teeLog passes kgo's log entries to the producer and to the caller's logger.
type teeLog [2]kgo.Logger

func (t teeLog) Level() kgo.LogLevel { return max(t[0].Level(), t[1].Level()) }

func (t teeLog) Log(level kgo.LogLevel, msg string, keyvals ...any) {
	for _, l := range t {
		if level <= l.Level() {
			l.Log(level, msg, keyvals...)
		}
	}
}

// guardOptions returns the options on which the order of records depends. They follow the caller's.
func (p *Producer) guardOptions() []kgo.Opt {
	var log kgo.Logger = newClientLog(p.log, p.failures, p.mode.onClientLog)
	if p.caller.logger != nil {
		log = teeLog{log, p.caller.logger}
	}
	return []kgo.Opt{kgo.WithLogger(log), kgo.Dialer(p.dial), kgo.DialTLSConfig(nil)} // caller.dial applies any TLS configuration
}
