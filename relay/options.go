package relay

import (
	"log/slog"

	"github.com/caarlos0/env/v11"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/outbox"
	"walrelay/polling"
	"walrelay/postgres"
	"walrelay/relay/control"
	"walrelay/replication"
	"walrelay/router"
	"walrelay/sink"
)

// Options configure a relay. Start from [DefaultOptions]: zero Config values are not valid.
type Options struct {
	Database    string // PostgreSQL connection string
	URLFile     string // optional file from which the credentials of Database are reloaded
	Outbox      outbox.Config
	Replication replication.Config
	Polling     polling.Config
	Router      router.Config
	Kafka       sink.Config
	Relay       Config
	Registry    prometheus.Registerer // nil disables metrics and leaves monitoring to Relay.Monitor; relays that share one need distinct labels
	Log         *slog.Logger          // nil selects slog.Default()
	Dial        postgres.DialFunc     // optional dialer for PostgreSQL
	KafkaOpts   []kgo.Opt             // optional; [sink.New] ignores or refuses those that would break the order of events

	// Shard is the shard that this relay publishes, from 1 to Relay.Shards, or 0 without shards.
	// Every shard needs a relay of its own.
	Shard int

	// Internal is unsupported: leave it zero.
	Internal control.Options
}

// DefaultOptions returns the defaults of the walrelay command, without reading the environment.
// The caller must set Database and Kafka.Brokers.
func DefaultOptions() Options {
	o := Options{
		Outbox: defaults[outbox.Config](), Replication: defaults[replication.Config](),
		Polling: defaults[polling.Config](), Router: defaults[router.Config](),
		Kafka: defaults[sink.Config](), Relay: defaults[Config](),
	}
	o.Kafka.Brokers = nil
	return o
}

// defaults returns a T filled from its envDefault tags.
func defaults[T any]() T {
	required := map[string]string{"KAFKA_BROKERS": "placeholder"}
	return env.Must(env.ParseAsWithOptions[T](env.Options{Environment: required}))
}
