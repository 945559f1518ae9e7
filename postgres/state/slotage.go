package state

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// SlotRecordAge returns the time since the last WriteSlot by PostgreSQL's clock, or 0 without a record.
func (t Table) SlotRecordAge(ctx context.Context, conn *pgx.Conn) (time.Duration, error) {
	var seconds float64
	err := postgres.Query(ctx, conn, fmt.Sprintf(`/* walrelay:slot-age */
SELECT coalesce(extract(epoch FROM clock_timestamp() - max(updated_at)), 0)::float8 FROM %s WHERE outbox = $1 AND shard = %d`,
		t.SQLName(), recordRow), t.Name()).Scan(&seconds)
	if err != nil {
		return 0, fmt.Errorf("read the time of the slot record from %s: %w", t.SQLName(), err)
	}
	return time.Duration(seconds * float64(time.Second)), nil
}
