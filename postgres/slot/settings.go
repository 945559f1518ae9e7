package slot

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// Settings holds the settings of PostgreSQL 17 and later that affect a slot and that a session cannot
// override. It is zero on older servers.
type Settings struct {
	Failover    bool     // the slot exists and is a failover slot
	Synced      bool     // PostgreSQL maintains the slot as a copy of the primary's
	Standbys    []string // synchronized_standby_slots
	unavailable []string // those of Standbys that are not active physical slots
	idleTimeout string   // idle_replication_slot_timeout; empty if it is disabled
}

// ReadSettings returns the settings for the named slot, which need not exist.
func ReadSettings(ctx context.Context, conn *pgx.Conn, name string) (s Settings, err error) {
	err = postgres.Prepared(ctx, conn, `/* walrelay:slot-settings */
SELECT EXISTS (SELECT FROM pg_replication_slots s WHERE slot_name = $1 AND to_jsonb(s)->>'failover' = 'true'),
       EXISTS (SELECT FROM pg_replication_slots s WHERE slot_name = $1 AND to_jsonb(s)->>'synced' = 'true'), standbys,
       ARRAY(SELECT unnest(standbys) EXCEPT SELECT slot_name::text FROM pg_replication_slots WHERE active AND slot_type = 'physical' ORDER BY 1),
       coalesce(nullif(current_setting('idle_replication_slot_timeout', true), '0'), '')
FROM string_to_array(lower(regexp_replace(coalesce(current_setting('synchronized_standby_slots', true), ''), '[\s"]', '', 'g')), ',') standbys`,
		name).Scan(&s.Failover, &s.Synced, &s.Standbys, &s.unavailable, &s.idleTimeout)
	if err != nil {
		return s, fmt.Errorf("read the server's slot settings: %w", err)
	}

	return s, nil
}

// UnavailableAdvice is the fix for the problem that Blocked describes.
const UnavailableAdvice = "start the standby, or remove its slot from synchronized_standby_slots"

// Blocked describes why PostgreSQL would decode nothing from a failover slot, or returns "".
func (s Settings) Blocked() string {
	if len(s.unavailable) == 0 {
		return ""
	}
	return fmt.Sprintf("no standby is connected to slot %s of synchronized_standby_slots, so PostgreSQL sends nothing from failover slots",
		strings.Join(s.unavailable, ", "))
}

// Expiry describes when PostgreSQL invalidates a slot that is not in use, or returns "" if it never does.
func (s Settings) Expiry() string {
	if s.idleTimeout == "" {
		return ""
	}
	return fmt.Sprintf("PostgreSQL invalidates a slot that no relay has streamed from for %s (idle_replication_slot_timeout), "+
		"which loses events with RELAY_AFTER_PUBLISH=keep or if the application deletes its rows", s.idleTimeout)
}
