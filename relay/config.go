package relay

import (
	"errors"
	"fmt"
	"time"

	"walrelay/checkpoint"
	"walrelay/internal/size"
	"walrelay/postgres/shard"
	"walrelay/relay/admission"
	"walrelay/router"
)

// Mode selects how committed rows are read.
type Mode string

const (
	Auto    Mode = "auto" // WAL, falling back to polling
	WAL     Mode = "wal"
	Polling Mode = "polling"
)

// Delivery is the delivery guarantee.
type Delivery string

const (
	AtLeastOnce Delivery = "at-least-once" // a crash may cause duplicates
	ExactlyOnce Delivery = "exactly-once"  // events and checkpoint share a Kafka transaction
)

// OnPoison selects what happens to a row that cannot be published.
type OnPoison string

const (
	SetAside OnPoison = "dead-letter"
	Halt     OnPoison = "halt"
)

// PoisonScope selects whether a dead letter blocks later rows with its key.
type PoisonScope string

const (
	KeyScope PoisonScope = "key"
	RowScope PoisonScope = "row"
)

// MinMemoryLimit is the smallest valid Config.MemoryLimit.
const MinMemoryLimit = 32 << 20

// Config holds the relay-wide settings.
type Config struct {
	Mode            Mode                    `env:"RELAY_MODE" case:"lower" envDefault:"auto" doc:"How rows are read: wal (logical replication), polling, or auto (wal, falling back to polling while it is unavailable)."`
	Delivery        Delivery                `env:"RELAY_DELIVERY" case:"lower" envDefault:"at-least-once" doc:"Delivery guarantee: at-least-once, or exactly-once for consumers with isolation.level=read_committed."`
	AfterPublish    checkpoint.AfterPublish `env:"RELAY_AFTER_PUBLISH" case:"lower" envDefault:"mark" doc:"What happens to a row that Kafka has acknowledged: mark (set published_at), delete, or keep (write nothing)."`
	OnPoison        OnPoison                `env:"RELAY_ON_POISON" case:"lower" envDefault:"dead-letter" doc:"What happens to a row that cannot be published: dead-letter (store it in the dead-letter table and continue) or halt. RELAY_AFTER_PUBLISH=keep implies halt unless RELAY_KEEP_DEAD_LETTERS is true."`
	KeepDeadLetters bool                    `env:"RELAY_KEEP_DEAD_LETTERS" envDefault:"false" doc:"Use the dead-letter table with RELAY_AFTER_PUBLISH=keep, instead of halting. The outbox stays unchanged. No effect with mark or delete."`
	PoisonScope     PoisonScope             `env:"RELAY_POISON_SCOPE" case:"lower" envDefault:"key" doc:"What a dead letter blocks: key (later rows with its key and topic, which keeps their order) or row (nothing else)."`
	DeadLetterTopic string                  `env:"RELAY_DEAD_LETTER_TOPIC" doc:"Optional topic that receives a copy of each dead letter, with the reason in its headers. The dead-letter table stores the row either way."`
	Retention       time.Duration           `env:"OUTBOX_RETENTION" envDefault:"0s" examples:"12h or 7d" doc:"How long published rows are kept with RELAY_AFTER_PUBLISH=mark, at least 1h; 0s keeps them forever. Requires DELETE and, for daily partitions, membership in the table owner's role."`
	ExistingRows    admission.ExistingRows  `env:"RELAY_EXISTING_ROWS" case:"lower" envDefault:"auto" doc:"What happens to rows that are pending at the first start: auto (publish up to 10000, refuse to start with more), publish, or skip (mark them as published). With RELAY_AFTER_PUBLISH=keep, they are published only with publish, and only if the slot does not exist yet."`
	Accept          string                  `env:"RELAY_ACCEPT" case:"upper" doc:"Comma-separated variables whose difference from the stored settings does not make the relay wait, such as ROUTER_TOPIC, KAFKA_BROKERS (another cluster) or DATABASE_URL (a new server and host). Use it where you cannot run walrelay accept."`
	Shards          int                     `env:"RELAY_SHARDS" envDefault:"1" doc:"Number of shards into which the table is split by a hash of the record key, 1 to 64. Each is published independently. After the first start, change it with walrelay reshard."`
	SweepInterval   time.Duration           `env:"RELAY_SWEEP_INTERVAL" envDefault:"1m" doc:"Interval of the reconciliation scan, which publishes pending rows that the stream did not deliver, 1s to 1h; 0s disables it."`
	MemoryLimit     size.Bytes              `env:"RELAY_MEMORY_LIMIT" envDefault:"64MiB" doc:"Soft memory limit of the process, at least 32MiB. Each additional pipeline or shard adds 16MiB to the default and 8MiB to the minimum. The default also grows by 8MiB for the garbage collector and with many Kafka partitions, and very many dead letters can exceed any value. Up to 1/8 tracks acknowledged rows that are not yet marked or deleted (about 95,000 at 64MiB)."`
	ShutdownTimeout time.Duration           `env:"RELAY_SHUTDOWN_TIMEOUT" envDefault:"10s" doc:"How long shutdown waits for Kafka to acknowledge in-flight records, 0s to 5m."`

	// Explicit lists, separated by commas, variables that were set although they may have their default, which therefore does
	// not count as lost. The walrelay command derives it from the environment. Programs use Accept.
	Explicit string

	// Templates is not nil in a pipeline. It has the values of variables before {schema} and {table} were replaced, for messages.
	Templates map[string]string
}

// UsesDeadLetters reports whether unpublishable rows are dead-lettered instead of halting the relay.
func (c Config) UsesDeadLetters() bool {
	return c.OnPoison != Halt && (c.AfterPublish != checkpoint.Keep || c.KeepDeadLetters)
}

var errNoDeadLetters = errors.New("RELAY_DEAD_LETTER_TOPIC receives copies of dead letters, but the relay halts instead of dead-lettering " +
	"(RELAY_ON_POISON=halt, or RELAY_AFTER_PUBLISH=keep): " +
	"unset it, or use RELAY_ON_POISON=dead-letter with mark, delete or RELAY_KEEP_DEAD_LETTERS=true")

var errNoRetention = errors.New("OUTBOX_RETENTION deletes rows that are marked as published: it requires RELAY_AFTER_PUBLISH=mark")

// Validate returns an error for each invalid setting, naming its environment variable.
func (c Config) Validate() []error {
	errs := c.validateAccept()
	if c.Mode != Auto && c.Mode != WAL && c.Mode != Polling {
		errs = append(errs, fmt.Errorf("RELAY_MODE: %q is unknown: use auto, wal or polling", c.Mode))
	}
	if c.Delivery != AtLeastOnce && c.Delivery != ExactlyOnce {
		errs = append(errs, fmt.Errorf("RELAY_DELIVERY: %q is unknown: use at-least-once or exactly-once", c.Delivery))
	}
	if c.Mode == Auto && c.AfterPublish == checkpoint.Keep {
		errs = append(errs, errors.New("RELAY_MODE=auto may poll, but RELAY_AFTER_PUBLISH=keep does not record which rows are published: "+
			"set RELAY_MODE=wal, or use mark or delete"))
	}

	if c.OnPoison != SetAside && c.OnPoison != Halt {
		errs = append(errs, fmt.Errorf("RELAY_ON_POISON: %q is unknown: use dead-letter or halt", c.OnPoison))
	}
	if c.PoisonScope != KeyScope && c.PoisonScope != RowScope {
		errs = append(errs, fmt.Errorf("RELAY_POISON_SCOPE: %q is unknown: use key or row", c.PoisonScope))
	}
	if err := router.CheckTopic(c.DeadLetterTopic); c.DeadLetterTopic != "" && err != nil {
		errs = append(errs, fmt.Errorf("RELAY_DEAD_LETTER_TOPIC: %w", err))
	}
	if c.DeadLetterTopic != "" && !c.UsesDeadLetters() {
		errs = append(errs, errNoDeadLetters)
	}

	switch c.ExistingRows {
	case admission.AutoRows, admission.PublishRows, admission.SkipRows:
	default:
		errs = append(errs, fmt.Errorf("RELAY_EXISTING_ROWS: %q is unknown: use auto, publish or skip", c.ExistingRows))
	}
	if c.SweepInterval != 0 && (c.SweepInterval < time.Second || c.SweepInterval > time.Hour) {
		errs = append(errs, fmt.Errorf("RELAY_SWEEP_INTERVAL: %v is out of range: 0s, or 1s to 1h", c.SweepInterval))
	}

	if c.Mode == Polling && c.AfterPublish == checkpoint.Keep {
		errs = append(errs, errors.New("RELAY_MODE=polling needs to know which rows are published, but RELAY_AFTER_PUBLISH=keep does not record that: "+
			"use mark or delete, or RELAY_MODE=wal"))
	}
	if !c.AfterPublish.Valid() {
		errs = append(errs, fmt.Errorf("RELAY_AFTER_PUBLISH: %q is unknown: use mark, delete or keep", c.AfterPublish))
	}
	if c.Retention != 0 && c.Retention < time.Hour {
		errs = append(errs, fmt.Errorf("OUTBOX_RETENTION: %v is out of range: 0s, or at least 1h", c.Retention))
	}
	if c.Retention != 0 && c.AfterPublish != checkpoint.Mark {
		errs = append(errs, errNoRetention)
	}

	if c.Shards < 0 || c.Shards > shard.MaxCount { // 0 counts as 1, for callers that do not set the field
		errs = append(errs, fmt.Errorf("RELAY_SHARDS: %d is out of range: 1 to %d", c.Shards, shard.MaxCount))
	}
	if c.MemoryLimit < MinMemoryLimit {
		errs = append(errs, fmt.Errorf("RELAY_MEMORY_LIMIT: %v is too small: use 32MiB or more", c.MemoryLimit))
	}
	if c.ShutdownTimeout < 0 || c.ShutdownTimeout > 5*time.Minute {
		errs = append(errs, fmt.Errorf("RELAY_SHUTDOWN_TIMEOUT: %v is out of range: 0s to 5m", c.ShutdownTimeout))
	}

	return errs
}

// CheckMessages returns an error for each setting that conflicts with a REPLICATION_MESSAGE_PREFIX.
func (c Config) CheckMessages(prefix string) (errs []error) {
	require := func(holds bool, setting, because string) {
		if prefix != "" && !holds {
			errs = append(errs, fmt.Errorf("REPLICATION_MESSAGE_PREFIX needs %s, because %s", setting, because))
		}
	}
	require(c.Mode == WAL, "RELAY_MODE=wal", "polling cannot see a message")
	require(c.AfterPublish == checkpoint.Keep, "RELAY_AFTER_PUBLISH=keep", "a message has no row to mark or delete")
	require(c.KeepDeadLetters, "RELAY_KEEP_DEAD_LETTERS=true", "an unpublishable message can wait only in the dead-letter table")
	require(c.OnPoison != Halt, "RELAY_ON_POISON=dead-letter", "an unpublishable message can wait only in the dead-letter table")
	require(c.Shards <= 1, "RELAY_SHARDS=1", "every shard would publish every message")
	return errs
}

// ExistingRows selects what happens to rows that are pending at the first start.
type ExistingRows = admission.ExistingRows

const (
	AutoRows    = admission.AutoRows
	PublishRows = admission.PublishRows
	SkipRows    = admission.SkipRows
)
