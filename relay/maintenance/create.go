package maintenance

import (
	"context"
	"fmt"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/daily"
	"walrelay/postgres/searchpath"
)

// minDaysAhead is the number of future daily partitions below which the relay warns.
const minDaysAhead = 2

// create creates the missing partitions for today and the next daily.DaysAhead days.
func (p *partitions) create(ctx context.Context, conn *pgx.Conn, l *layout) error {
	for n := 0; n <= daily.DaysAhead; n++ {
		day := daily.NewDay(p.outbox.Table, p.outbox.Columns, l.now.AddDate(0, 0, n))
		name := day.Table.Name
		if _, exists := l.days[name]; exists || p.covered[name] || p.refused[name] {
			continue
		}
		if n == 0 && l.largeDefault { // it has rows of today, which ATTACH would not reach in time
			continue
		}
		if err := p.creating.postponed(l.now); err != nil {
			return err
		}

		_, err := postgres.QuerySimple(ctx, conn.PgConn(), searchpath.ForEventTriggers(fmt.Sprintf(
			"/* walrelay:make-day */ SET LOCAL lock_timeout = '%s'; %s; SET LOCAL statement_timeout = '%s'; %s",
			lockWait, day.CreateSQL, lockTimeout, day.AttachSQL)))
		switch {
		case err == nil:
			l.days[name] = partition{table: day.Table, end: day.Start.AddDate(0, 0, 1)}
			p.creating = timeouts{}
			p.log.Info("created a partition", "partition", day.Table)
		case postgres.HasCode(err, pgerrcode.InvalidObjectDefinition): // its bounds overlap those of another partition
			p.covered[name] = true
		case postgres.HasCode(err, pgerrcode.CheckViolation): // the DEFAULT partition has rows of this day
			p.refused[name] = true
			p.log.Warn("cannot create a daily partition: its rows are in the DEFAULT partition, and are deleted one by one", "partition", day.Table)
		case postgres.HasCode(err, pgerrcode.DuplicateTable): // a table with this name exists
			p.refused[name] = true
			p.log.Warn("cannot create a daily partition: its name is taken", "partition", day.Table)
		case postgres.IsTimeout(err):
			return p.creating.add(l.now, p.explainCreateTimeout(l, day, err))
		case postgres.IsPermissionDenied(err):
			return &postgres.FatalError{Reason: fmt.Sprintf("role %q may not create partition %s", l.owner, day.Table),
				Remedy: postgres.ShowSQL("GRANT CREATE ON SCHEMA %s TO %s", postgres.Ident(p.outbox.Table.Schema), postgres.Ident(l.owner)), Err: err}
		default:
			return fmt.Errorf("create partition %s: %w", day.Table, err)
		}
	}
	return nil
}

func (p *partitions) explainCreateTimeout(l *layout, day daily.Day, err error) error {
	switch {
	case postgres.IsLockTimeout(err):
		return p.inUseError("create partition "+day.Table.String(), err)
	case l.defaultPartition != nil:
		return largeDefaultError(l, day, err)
	}
	return fmt.Errorf("create partition %s: %w", day.Table, err)
}

func largeDefaultError(l *layout, day daily.Day, err error) error {
	return &postgres.FatalError{
		Reason: fmt.Sprintf("creating partition %s requires reading the whole default partition %s, which is too large for the %s that writers may wait",
			day.Table, l.defaultPartition, lockTimeout),
		Remedy: largeDefaultRemedy(l),
		Err:    err,
	}
}

// largeDefaultRemedy leaves the constraint that avoids the scan to an operator. If the relay added
// it and then died, it would reject the application's inserts.
func largeDefaultRemedy(l *layout) string {
	return "follow docs/advanced/high-volume-tables.md#a-large-default-partition; or, if retention has emptied the default partition, shrink it:" +
		postgres.ShowSQL("VACUUM (TRUNCATE) %s", l.defaultPartition.SQL())
}

// daysAhead returns the number of consecutive future days that have a partition, and the first that has none.
func (p *partitions) daysAhead(l *layout) (n int, missing daily.Day) {
	for ; n < daily.DaysAhead; n++ {
		missing = daily.NewDay(p.outbox.Table, p.outbox.Columns, l.now.AddDate(0, 0, n+1))
		if _, exists := l.days[missing.Table.Name]; !exists && !p.covered[missing.Table.Name] {
			break
		}
	}
	return n, missing
}

// reportDaysAhead exports daysAhead, and warns once if it is low. err is why partitions could not be created, if known.
func (p *partitions) reportDaysAhead(l *layout, err error) {
	n, missing := p.daysAhead(l)
	p.ahead.WithLabelValues().Set(float64(n))
	warned := p.warned
	p.warned = n < minDaysAhead
	if !p.warned || warned {
		return
	}

	remedy := "set OUTBOX_RETENTION, or create the partitions yourself: " + missing.SQL()
	if p.keep > 0 && l.largeDefault {
		remedy = largeDefaultRemedy(l)
	} else if p.keep > 0 {
		remedy = "while no writer is active: " + missing.SQL()
	}

	p.log.Warn("the outbox table is about to run out of daily partitions: later rows go to the DEFAULT partition, which is not dropped", "days_ahead", n,
		"error", err, "remedy", remedy)
}
