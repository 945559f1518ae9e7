package polling

import (
	"fmt"
	"time"

	"walrelay/internal/size"
)

// Notify selects whether LISTEN/NOTIFY wakes the source between polls.
type Notify string

const (
	Auto Notify = "auto" // listen if the table has the trigger or NotifyChannel is set
	On   Notify = "on"   // fail if notifications are unavailable
	Off  Notify = "off"  // poll at the interval only
)

// Config holds the polling settings.
type Config struct {
	Interval   time.Duration `env:"POLLING_INTERVAL" envDefault:"500ms" doc:"Time between polls while no rows are pending, 10ms to 1m. With NOTIFY it bounds the delay if a notification is lost."`
	BatchRows  int           `env:"POLLING_BATCH_ROWS" envDefault:"2000" doc:"Maximum rows per batch, 1 to 10000."`
	BatchBytes size.Bytes    `env:"POLLING_BATCH_BYTES" envDefault:"4MiB" doc:"Maximum bytes per batch, 64KiB to 64MiB. A single row may exceed it."`
	Notify     Notify        `env:"POLLING_NOTIFY" case:"lower" envDefault:"auto" doc:"Whether NOTIFY wakes the relay when rows are committed: auto (if the walrelay_notify trigger is enabled or POLLING_NOTIFY_CHANNEL is set), on (required) or off."`

	NotifyChannel string `env:"POLLING_NOTIFY_CHANNEL" doc:"Channel that an existing trigger or the application notifies after an insert; case-sensitive. The relay listens on it, ignores the payloads and never sends to it."`
}

// Validate returns an error for each invalid setting, naming its environment variable.
func (c Config) Validate() []error {
	var errs []error
	bad := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if c.Interval < 10*time.Millisecond || c.Interval > time.Minute {
		bad("POLLING_INTERVAL: %v is out of range: 10ms to 1m", c.Interval)
	}
	if c.BatchRows < 1 || c.BatchRows > 10_000 {
		bad("POLLING_BATCH_ROWS: %d is out of range: 1 to 10000", c.BatchRows)
	}
	if c.BatchBytes < 64<<10 || c.BatchBytes > 64<<20 {
		bad("POLLING_BATCH_BYTES: %v is out of range: 64KiB to 64MiB", c.BatchBytes)
	}

	switch c.Notify {
	case Auto, On, Off:
	default:
		bad("POLLING_NOTIFY: %q is unknown: use auto, on or off", c.Notify)
	}

	if len(c.NotifyChannel) > 63 { // LISTEN would truncate it
		bad("POLLING_NOTIFY_CHANNEL: %q is longer than PostgreSQL's limit of 63 bytes", c.NotifyChannel)
	}

	return errs
}
