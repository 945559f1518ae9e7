package maintenance

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

const scanBatch = 20_000 // rows per statement

// scanResult is what the full check of a partition has found. The check stops at the first rows that must stay.
type scanResult struct {
	unpublished bool       // a row is not published, whether or not it is pending
	unsent      bool       // a row satisfies rowConditions.unsent
	recent      *time.Time // when a row was published, if that is within the retention period
	interrupted bool       // leadership was lost

	// recheck is the SQL condition for the rows o that the drop must read again, besides the pending ones.
	recheck string
}

// scan checks every row of a partition, without locking the outbox.
func (p *partitions) scan(ctx context.Context, conn *pgx.Conn, day partition) (s scanResult, err error) {
	if p.rows.integerID && p.rows.info.Layout.OrderedIDs {
		s, err = p.scanByID(ctx, conn, day)
	} else {
		s, err = p.scanAtOnce(ctx, conn, day)
	}

	// No index finds a row that has got a third status during the scan, so the drop reads all rows.
	if p.rows.hasStatus {
		s.recheck = "true"
	}
	return s, err
}

// findingsSQL returns the aggregates for unpublished, unsent and recent of a scanResult.
func (p *partitions) findingsSQL() string {
	return fmt.Sprintf("coalesce(bool_or((%s) IS NOT TRUE), false), coalesce(bool_or(%s), false), max(least(o.%s, statement_timestamp())) FILTER (WHERE %s)",
		p.rows.published, p.rows.unsent, postgres.Ident(p.outbox.Columns.PublishedAt), p.rows.recent)
}

func (p *partitions) scanAtOnce(ctx context.Context, conn *pgx.Conn, day partition) (scanResult, error) {
	s := scanResult{recheck: "false"} // only the index on pending rows finds later inserts
	sql := fmt.Sprintf("/* walrelay:scan */ SELECT %s FROM %s o", p.findingsSQL(), day.table.SQL())
	err := postgres.Prepared(ctx, conn, sql).Scan(&s.unpublished, &s.unsent, &s.recent)
	return s, err
}

// scanByID reads throttled batches up to the highest id, and leaves later rows to the drop. Ranges of
// pages would not do, because an update can move a row to a page that has already been read.
func (p *partitions) scanByID(ctx context.Context, conn *pgx.Conn, day partition) (s scanResult, err error) {
	id := "o." + postgres.Ident(p.outbox.Columns.ID)
	var highest int64
	err = postgres.Prepared(ctx, conn, fmt.Sprintf("/* walrelay:highest */ SELECT coalesce(max(%s), 0) FROM %s o", id, day.table.SQL())).Scan(&highest)
	if err != nil {
		return s, err
	}

	s.recheck = fmt.Sprintf("%s > %d", id, highest)
	sql := fmt.Sprintf(`/* walrelay:scan */ SELECT %[1]s, coalesce(max(%[2]s), $2::bigint)
FROM (SELECT *, xmin FROM %[3]s o WHERE %[2]s >= $1::bigint ORDER BY %[2]s FETCH FIRST %[4]d ROWS WITH TIES) o`,
		p.findingsSQL(), id, day.table.SQL(), scanBatch)
	for from := int64(math.MinInt64); p.isLeader(); {
		var last int64
		began := time.Now()
		if err := postgres.Prepared(ctx, conn, sql, from, highest).Scan(&s.unpublished, &s.unsent, &s.recent, &last); err != nil {
			return s, err
		}
		if s.unpublished || s.recent != nil || last >= highest {
			return s, nil
		}

		from = last + 1
		if err := throttle(ctx, began); err != nil {
			return s, err
		}
	}

	return scanResult{interrupted: true}, nil
}
