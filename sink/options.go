package sink

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// refusedOptions are the kgo options that disable an ordering guard and that no later option can
// undo, by their name in kgo.Client.OptValue.
var refusedOptions = []struct{ name, why string }{
	{"DisableIdempotentWrite", "retries keep their order only with an idempotent producer"},
	{"AllowIdempotentProduceCancellation", "a record that the client fails by itself can be overtaken by the next one"},
}

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// callerOptions holds the effective settings that the producer reuses, or wraps with its ordering guards and its flusher.
type callerOptions struct {
	seeds       []string
	dial        dialFunc
	logger      kgo.Logger // may be nil
	partitioner kgo.Partitioner
	linger      time.Duration
	model       *kgo.Client // closed; it has the addresses and credentials for further clients
}

// readOptions returns the settings that opts select, or an error if they include a
// refused option. Options are opaque, so it reads them from a client that never connects.
func readOptions(cfg *Config, opts []kgo.Opt) (callerOptions, error) {
	base := []kgo.Opt{
		kgo.SeedBrokers(cfg.Brokers...),
		kgo.ClientID(cfg.ClientID),
		kgo.DisableClientMetrics(),
		kgo.RecordPartitioner(cfg.Partitioner.forClient()),
		kgo.ProducerLinger(cfg.Linger),
	}
	custom, err := kgo.NewClient(slices.Concat(base, opts)...)
	if err != nil {
		return callerOptions{}, fmt.Errorf("create the kafka client: %w", err)
	}
	defer custom.Close()

	var errs []error
	for _, o := range refusedOptions {
		if custom.OptValue(o.name).(bool) {
			errs = append(errs, fmt.Errorf("the Kafka client option kgo.%s is not supported: %s", o.name, o.why))
		}
	}

	logger, _ := custom.OptValue(kgo.WithLogger).(kgo.Logger)
	return callerOptions{
		seeds:       custom.OptValue(kgo.SeedBrokers).([]string),
		dial:        custom.OptValue(kgo.Dialer).(dialFunc),
		logger:      logger,
		partitioner: custom.OptValue(kgo.RecordPartitioner).(kgo.Partitioner),
		linger:      custom.OptValue(kgo.ProducerLinger).(time.Duration),
		model:       custom,
	}, errors.Join(errs...)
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

// guardOptions returns the options on which the order of records and the flusher depend. They follow the caller's.
func (p *Producer) guardOptions() []kgo.Opt {
	var log kgo.Logger = &clientLog{log: p.log, failures: p.failures, observe: p.observeClientLog()}
	if p.caller.logger != nil {
		log = teeLog{log, p.caller.logger}
	}

	opts := []kgo.Opt{
		kgo.WithLogger(log),
		kgo.DialTLSConfig(nil), // caller.dial applies any TLS configuration

		// A record that the client fails by itself can be overtaken by the next one.
		kgo.RecordRetries(math.MaxInt), kgo.RecordDeliveryTimeout(0), kgo.MaxBufferedRecords(maxBuffered), kgo.MaxBufferedBytes(0),
	}
	opts = append(opts, p.seeds.Options(p.dial)...)

	if !p.cfg.Transactional { // a refused record aborts its transaction
		guard := refusalGuard{p.caller.partitioner}
		opts = append(opts, kgo.RecordPartitioner(guard), kgo.WithHooks(guard))
	}

	if p.flusher.enabled() {
		opts = append(opts, kgo.ProducerLinger(max(p.flusher.linger, maxHold)))
	}

	return opts
}
