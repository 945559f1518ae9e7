package state

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/catalog"
)

// OwnTables reports which of the relay's tables exist. It also reports whether the slot and the publication do,
// because those show that walrelay was installed before, even if its tables are gone.
type OwnTables struct {
	Database           uint32 // the OID of the database, which a restore under the same name changes
	State, DeadLetters uint32 // OIDs; 0 if the table does not exist
	Slot, Publication  bool
	Subscriber         bool // the database subscribes to some table; see ReadSubscription
}

// Shape returns the properties that walrelay_state must keep.
func (t Table) Shape() catalog.Shape {
	return catalog.Shape{
		Table: t.SQLName(), Key: []string{"outbox", "shard"},
		Defaults: map[string]string{"shard": "0", "phase": "''", "paused_topics": "'{}'", "pause_asked": "false", "updated_at": "now()"},
	}
}

// ReadOwnTables queries the catalog. It takes no lock on a table, and avoids pg_database, which some hosts hide.
func (t Table) ReadOwnTables(ctx context.Context, conn *pgx.Conn) (found OwnTables, err error) {
	return t.QueueOwnTables(ctx, postgres.NewBatch(conn))()
}

// QueueOwnTables is ReadOwnTables in a batch.
func (t Table) QueueOwnTables(ctx context.Context, b *postgres.Batch) func() (OwnTables, error) {
	rows := b.Query(ctx, `/* walrelay:own-tables */
SELECT coalesce(to_regclass($1)::oid, 0), coalesce(to_regclass($2)::oid, 0),
       EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $3 AND database = current_database()),
       EXISTS (SELECT FROM pg_publication WHERE pubname = $4), EXISTS (SELECT FROM pg_subscription_rel),
       (pg_get_object_address('database', ARRAY[current_database()::text], '{}')).objid`,
		t.SQLName(), t.outbox.Table.DeadLetters().SQL(), t.outbox.Names.Slot(), t.outbox.Names.Publication())
	return func() (found OwnTables, err error) {
		err = rows.Scan(&found.State, &found.DeadLetters, &found.Slot, &found.Publication, &found.Subscriber, &found.Database)
		if err != nil {
			return found, fmt.Errorf("look up the relay's tables: %w", err)
		}
		return found, nil
	}
}
