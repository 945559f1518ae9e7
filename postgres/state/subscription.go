package state

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// Subscription describes the logical replication of the outbox into this database.
type Subscription struct {
	Name    string   // "" if the outbox is not replicated
	omitted []string // those of the relay's own tables that are not replicated with it

	// Mirrored is true if walrelay_state is still being copied, or holds the replicated state of a
	// relay on the publisher. A relay here would duplicate every event, and the rows that it
	// inserts could conflict with replicated ones and stop the subscription.
	Mirrored bool
}

// ReadSubscription finds the subscription that writes to the outbox or its partitions. A disabled
// one counts, because it can be enabled again.
func (t Table) ReadSubscription(ctx context.Context, conn *pgx.Conn) (s Subscription, err error) {
	var hasState bool
	err = postgres.Prepared(ctx, conn, `/* walrelay:subscription */
SELECT coalesce(min(s.subname::text) FILTER (WHERE to_regclass($1) IN (r.srrelid, pg_partition_root(r.srrelid))), ''),
       ARRAY(SELECT name FROM unnest(ARRAY[$2, $3]::text[]) name WHERE NOT EXISTS (SELECT FROM pg_subscription_rel WHERE srrelid = to_regclass(name))),
       coalesce(bool_or(r.srrelid = to_regclass($2) AND r.srsubstate IN ('i', 'd')), false),
       coalesce(bool_or(r.srrelid = to_regclass($2) AND has_table_privilege(r.srrelid, 'SELECT')), false)
FROM pg_subscription_rel r JOIN pg_subscription s ON s.oid = r.srsubid`,
		t.outbox.Table.SQL(), t.SQLName(), t.outbox.Table.DeadLetters().SQL()).Scan(&s.Name, &s.omitted, &s.Mirrored, &hasState)
	if err != nil {
		return s, fmt.Errorf("look up subscriptions to the outbox: %w", err)
	}
	if s.Name == "" {
		return Subscription{}, nil
	}

	if hasState && !s.Mirrored {
		err = postgres.Prepared(ctx, conn, fmt.Sprintf(`/* walrelay:mirrored */
SELECT EXISTS (SELECT FROM %s s, pg_control_system() c WHERE s.outbox = $1 AND s.shard = 0 AND s.system_id <> c.system_identifier)`,
			t.SQLName()), t.Name()).Scan(&s.Mirrored)
		if err != nil {
			return s, fmt.Errorf("look up subscriptions to the outbox: %w", err)
		}
	}

	return s, nil
}

// Advice returns what the subscription means for a relay in this database, and the fix.
func (s Subscription) Advice() (problem, remedy string) {
	remedy = "to switch to this server, stop the publisher's writers and relay, wait until replication has caught up, and run" +
		postgres.ShowSQL("DROP SUBSCRIPTION %s", postgres.Ident(s.Name))
	if len(s.omitted) > 0 {
		remedy = "if the database is being moved, replicate " + strings.Join(s.omitted, " and ") +
			" too, or dead letters, pauses and the order of positions can be lost; " + remedy
	}
	if s.Mirrored {
		return fmt.Sprintf("subscription %q replicates the outbox and the state of its relay from another server, so a relay here waits", s.Name), remedy
	}
	return fmt.Sprintf("subscription %q replicates the outbox from another server: if a relay runs there too, every event is published twice", s.Name), remedy
}
