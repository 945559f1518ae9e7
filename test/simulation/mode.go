package simulation

import (
	"fmt"
	"math/rand/v2"
	"time"

	"walrelay/checkpoint"
	"walrelay/internal/size"
	"walrelay/relay"
	"walrelay/test/pgfake"
)

// Table holds the part of a Setup that concerns polling. The zero value means RELAY_MODE=wal
// without walrelay_state.
type Table struct {
	Default    bool       // the relay gets no optional settings; see defaults
	Mode       relay.Mode // empty: wal
	Mixed      bool       // RELAY_MODE is drawn at each start
	State      bool       // walrelay_state exists
	Early      bool       // writers do not wait for the first relay
	SkipsOld   bool       // RELAY_EXISTING_ROWS is not publish, so keep skips the rows that precede its first start
	Sweep      time.Duration
	Retry      time.Duration // REPLICATION_RETRY_INTERVAL
	Shards     int           // RELAY_SHARDS; each shard has Setup.Relays processes
	Pool       Pooling
	Tenants    int // publishing tables that share the worker of a pooled outbox
	BatchRows  int
	BatchBytes size.Bytes
}

// maxRetained is REPLICATION_MAX_RETAINED_WAL.
func (t Table) maxRetained() size.Bytes {
	if t.Default || !t.Tables() {
		return 10 << 30
	}
	return 64 << 20
}

// Tables reports whether relays read the table.
func (t Table) Tables() bool { return t.State || t.Mode == relay.Polling }

// publishesOld reports whether a first start with keep publishes the rows that precede it.
func (t Table) publishesOld() bool { return t.State && !t.SkipsOld }

// mayBeExact reports whether exactly-once is supported. With polling, it requires walrelay_state.
func (t Table) mayBeExact() bool { return t.State || !t.Tables() }

// name returns the mode's display name.
func (t Table) name() string {
	switch {
	case t.Default:
		return "default"
	case t.Mixed:
		return "mixed"
	case t.State && t.mode(0, 0) == relay.WAL:
		return "wal with a state"
	}
	return string(t.mode(0, 0))
}

func (t Table) String() string {
	if !t.Tables() {
		return "mode wal"
	}

	s := fmt.Sprintf("mode %s, batches of %d rows and %v", t.name(), t.BatchRows, t.BatchBytes)
	if t.State {
		s += fmt.Sprintf(", sweep every %v, back to the WAL after %v", t.Sweep, t.Retry)
	}
	if t.Shards > 1 {
		s += fmt.Sprintf(", %d shards", t.Shards)
	}
	if t.Pool != NoPool {
		s += ", " + string(t.Pool)
	}
	if t.Tenants > 0 {
		s += fmt.Sprintf(", %d other tenants", t.Tenants)
	}
	if t.SkipsOld {
		s += ", RELAY_EXISTING_ROWS=auto"
	}
	if t.Early {
		s += ", writers do not wait for a relay"
	}
	return s
}

// mode returns RELAY_MODE for the nth process.
func (t Table) mode(seed uint64, n int) relay.Mode {
	if t.Mixed {
		rng := rand.New(rand.NewPCG(seed, uint64(n)))
		return [...]relay.Mode{relay.Auto, relay.Auto, relay.WAL, relay.Polling}[rng.IntN(4)]
	}
	if t.Mode == "" {
		return relay.WAL
	}
	return t.Mode
}

// environment returns the settings of a process.
func (s Setup) environment(mode relay.Mode, n names) map[string]string {
	env := map[string]string{
		"KAFKA_BROKERS":     brokerAddress(0),
		"KAFKA_COMPRESSION": "none", // injected faults search the raw batch for an event id
	}
	if s.Default {
		return env
	}

	env["KAFKA_MAX_MESSAGE_BYTES"] = fmt.Sprint(s.MaxMessage)
	env["KAFKA_TOPIC_PARTITIONS"] = fmt.Sprint(s.Partitions)
	env["REPLICATION_SLOT"] = n.slot
	env["REPLICATION_PUBLICATION"] = n.publication
	env["REPLICATION_STATUS_INTERVAL"] = s.Status.String()
	env["RELAY_AFTER_PUBLISH"] = string(s.After)
	if s.After == checkpoint.Keep && s.DeadLetters {
		env["RELAY_KEEP_DEAD_LETTERS"] = "true"
	}

	env["RELAY_MODE"] = string(mode)
	env["RELAY_SWEEP_INTERVAL"] = s.Sweep.String()
	if s.Exact {
		env["RELAY_DELIVERY"] = string(relay.ExactlyOnce)
	}
	if s.Shards > 1 {
		env["RELAY_SHARDS"] = fmt.Sprint(s.Shards)
	}
	if s.Messages {
		env["REPLICATION_MESSAGE_PREFIX"] = pgfake.MessagePrefix
	}
	if s.Copies {
		env["RELAY_DEAD_LETTER_TOPIC"] = copiesTopic
	}
	if s.Tables() && !s.SkipsOld {
		env["RELAY_EXISTING_ROWS"] = string(relay.PublishRows)
	}
	if s.Tables() {
		env["REPLICATION_RETRY_INTERVAL"] = s.Retry.String()
		env["REPLICATION_MAX_RETAINED_WAL"] = s.maxRetained().String()
	}
	if s.BatchRows > 0 { // a relay without walrelay_state polls too, once the operator has created it
		env["POLLING_BATCH_ROWS"] = fmt.Sprint(s.BatchRows)
		env["POLLING_BATCH_BYTES"] = s.BatchBytes.String()
	}
	s.Shape.settings(env)
	return env
}

// defaults describes a relay with no optional settings on a database prepared by walrelay migrate up.
func defaults() Setup {
	return Setup{
		After: checkpoint.Mark, DeadLetters: true, MaxMessage: 1_000_012, Status: time.Second,
		Major: 17, Brokers: 1, Partitions: 1, Relays: 1, Buffer: 256 << 10,
		Table: Table{Default: true, Mode: relay.Auto, State: true, Sweep: time.Minute, Retry: 30 * time.Second, BatchRows: 2000, BatchBytes: 4 << 20},
	}
}
