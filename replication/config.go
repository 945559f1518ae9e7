package replication

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/size"
	"walrelay/outbox"
	"walrelay/postgres/slot"
)

// Config holds the REPLICATION_* settings.
type Config struct {
	Slot           string        `env:"REPLICATION_SLOT" envDefault:"walrelay" doc:"Logical replication slot; created when missing. The default gets a suffix if another database uses it, or if another outbox does and REPLICATION_PUBLICATION has its default too. Letters a-z, digits and _, at most 63."`
	Publication    string        `env:"REPLICATION_PUBLICATION" envDefault:"walrelay" doc:"Publication of the outbox table; created if it is missing and the role has the privilege."`
	StatusInterval time.Duration `env:"REPLICATION_STATUS_INTERVAL" envDefault:"1s" doc:"Interval of periodic status updates to PostgreSQL, 10ms to 10s. Unconfirmed events can be redelivered after a crash."`
	Failover       bool          `env:"REPLICATION_FAILOVER" envDefault:"true" doc:"Create the slot as a failover slot on PostgreSQL 17 and later."`
	MessagePrefix  string        `env:"REPLICATION_MESSAGE_PREFIX" doc:"Also publish the transactional logical messages with this prefix as events. Letters, digits, _, - and ., at most 63. Requires RELAY_MODE=wal, RELAY_AFTER_PUBLISH=keep and RELAY_KEEP_DEAD_LETTERS=true."`

	MaxRetainedWAL size.Bytes    `env:"REPLICATION_MAX_RETAINED_WAL" envDefault:"10GiB" doc:"Maximum WAL that the slot may retain, at least 64MiB; 0B is unlimited. Above it, or if less than a tenth of max_slot_wal_keep_size remains, RELAY_MODE=auto drops the slot and polls, unless the relay has caught up, the application deletes its rows or the stream waits for standbys; otherwise it warns."`
	RetryInterval  time.Duration `env:"REPLICATION_RETRY_INTERVAL" envDefault:"30s" doc:"How often RELAY_MODE=auto tries to return from polling to streaming, 1s to 1h."`
}

// slotName matches the slot names that PostgreSQL accepts.
var slotName = regexp.MustCompile(`^[a-z0-9_]{1,63}$`)

// messagePrefix matches the values of MessagePrefix.
var messagePrefix = regexp.MustCompile(`^[\w.-]{0,63}$`)

// Validate returns an error for each invalid setting, naming its environment variable.
func (c Config) Validate() []error {
	var errs []error
	if !slotName.MatchString(c.Slot) {
		errs = append(errs, fmt.Errorf("REPLICATION_SLOT: %q is not a slot name: use a-z, 0-9 and _, at most 63 characters", c.Slot))
	}
	if c.Publication == "" || len(c.Publication) > 63 {
		errs = append(errs, fmt.Errorf("REPLICATION_PUBLICATION: %q is not a publication name: use 1 to 63 characters", c.Publication))
	}
	if !messagePrefix.MatchString(c.MessagePrefix) || strings.HasPrefix(c.MessagePrefix, slot.DefaultName) {
		errs = append(errs, fmt.Errorf("REPLICATION_MESSAGE_PREFIX: %q is not a valid prefix: use at most 63 letters, digits, _, - and ., "+
			"and do not start with walrelay, which the relay uses itself", c.MessagePrefix))
	}
	if c.StatusInterval < 10*time.Millisecond || c.StatusInterval > 10*time.Second {
		errs = append(errs, fmt.Errorf("REPLICATION_STATUS_INTERVAL: %v is out of range: 10ms to 10s", c.StatusInterval))
	}
	if c.MaxRetainedWAL != 0 && c.MaxRetainedWAL < 64<<20 {
		errs = append(errs, fmt.Errorf("REPLICATION_MAX_RETAINED_WAL: %v is too small: use at least 64MiB, or 0B for no limit", c.MaxRetainedWAL))
	}
	if c.RetryInterval < time.Second || c.RetryInterval > time.Hour {
		errs = append(errs, fmt.Errorf("REPLICATION_RETRY_INTERVAL: %v is out of range: 1s to 1h", c.RetryInterval))
	}
	return errs
}

// Name replaces default slot and publication names with those that the table actually uses.
func (c *Config) Name(ctx context.Context, conn *pgx.Conn, table outbox.Table) error {
	names := slot.NewNames(c.Slot, c.Publication)
	err := names.Resolve(ctx, conn, table)
	c.Slot = names.Slot()
	c.Publication = names.Publication()
	return err
}
