package maintenance

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/daily"
	"walrelay/postgres/table"
)

// fenceConstraint is the temporary constraint of the procedure that largeDefaultRemedy refers to.
const fenceConstraint = "walrelay_past"

// CheckPartitions returns a *postgres.FatalError if the relay cannot provide the outbox with daily
// partitions for the coming days. It reads only the catalog.
func CheckPartitions(ctx context.Context, conn *pgx.Conn, o table.Outbox) error {
	p := &partitions{outbox: o}
	l, err := p.readCatalog(ctx, conn)
	if l == nil || l.defaultPartition == nil || l.hasOthers {
		return err
	}

	var fenced bool
	err = postgres.Query(ctx, conn, "SELECT EXISTS (SELECT FROM pg_constraint JOIN pg_inherits ON inhrelid = conrelid WHERE inhparent = $1 AND conname = $2)",
		l.oid, fenceConstraint).Scan(&fenced)
	if err != nil {
		return fmt.Errorf("read the constraints of %s: %w", l.defaultPartition, err)
	}

	ahead, missing := p.daysAhead(l)
	switch {
	case fenced:
		return &postgres.FatalError{
			Reason: fmt.Sprintf("the default partition %s still has the constraint %s, which rejects inserts for a day without a partition",
				l.defaultPartition, fenceConstraint),
			Remedy: postgres.ShowSQL("ALTER TABLE %s DROP CONSTRAINT %s", l.defaultPartition.SQL(), fenceConstraint),
		}
	case len(l.days) == 0:
		remedy := "as the table's owner, create one, and the relay creates the others:" + postgres.ShowSQL("%s", missing.SQL())
		if l.largeDefault {
			remedy = largeDefaultRemedy(l)
		}
		return &postgres.FatalError{Remedy: remedy,
			Reason: fmt.Sprintf("table %s has only its default partition, so the relay creates no daily ones, and deletes old rows individually", o.Table)}
	case l.largeDefault && ahead < daily.DaysAhead-1: // one is missing for a moment after midnight
		return largeDefaultError(l, missing, nil)
	}
	return nil
}
