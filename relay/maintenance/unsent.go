package maintenance

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// A row that was inserted with a published_at looks published, but the table has the only copy of its event. Retention
// keeps such a row until an operator makes it pending, or runs walrelay release-ignored.

// excludeUnsent removes those rows from r.rows.
func (r *retention) excludeUnsent(ctx context.Context, conn *pgx.Conn, streams bool) error {
	var unstored table.Unsent
	if r.unstored != nil { // first, because rows move from there to the record
		unstored = r.unstored()
	}

	record, err := state.IgnoredOf(&r.outbox).Read(ctx, conn, r.rows.info)
	if err != nil {
		return err
	}
	record.Unsent = record.Union(unstored)

	if !record.Released.Equal(r.released) {
		r.released = record.Released
		r.partitions.expired = nil
		clear(r.prefixes)
	}

	unsent, err := UnsentSQL(ctx, conn, &r.outbox, r.rows.info, record, streams)
	if err != nil {
		return err
	}

	sent := " AND (" + unsent + ") IS NOT TRUE"
	r.rows.unsent = r.rows.expired + " AND (" + unsent + ")"
	r.rows.published += sent
	r.rows.expired += sent
	return nil
}

// UnsentSQL returns the condition for the rows that retention keeps although they look published. Besides those of the
// record, it selects the rows that their values give away: those with a zero time, and, unless a stream reports every
// insert, those that may have got the column's default.
func UnsentSQL(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, record state.Ignored, streams bool) (string, error) {
	if record.Intended {
		return "false", nil
	}

	recorded := o.UnsentSQL(info, record.Unsent)
	hasCreatedAt := info.HasColumn(o.Columns.CreatedAt)
	if !info.Model.SkipsZeroTime() || (!hasCreatedAt && !record.Released.IsZero()) {
		return recorded, nil
	}

	var hasDefault bool
	err := postgres.Prepared(ctx, conn, `/* walrelay:mark-default */
SELECT EXISTS (SELECT FROM pg_attribute a JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
               WHERE a.attrelid = $1 AND a.attname = $2 AND pg_get_expr(d.adbin, d.adrelid) !~ '^NULL($|::)')`,
		info.TableOID, o.Columns.PublishedAt).Scan(&hasDefault)
	if err != nil {
		return "", fmt.Errorf("read the default of column %q: %w", o.Columns.PublishedAt, err)
	}

	published := postgres.Ident(o.Columns.PublishedAt)
	created := postgres.Ident(o.Columns.CreatedAt)
	suspect := info.Model.ZeroTimeSQL()
	switch {
	case !hasDefault || streams:
	case hasCreatedAt:
		suspect += fmt.Sprintf(" OR %s IS NOT NULL AND (%[1]s > %s) IS NOT TRUE", published, created)
	default:
		suspect = published + " IS NOT NULL"
	}

	if !record.Released.IsZero() { // a column without a time zone ignores the offset
		released := record.Released.In(cmp.Or(info.Definition.Zone, time.UTC)).Format(time.RFC3339Nano)
		suspect = fmt.Sprintf("(%s) AND %s > %s", suspect, created, postgres.Literal(released))
	}
	return recorded + " OR " + suspect, nil
}

// reportUnsent follows a complete round.
func (r *retention) reportUnsent() {
	found := r.foundUnsent
	for _, day := range r.partitions.expired {
		found = found || day.unsent
	}
	if !found {
		r.keeping.Store(nil)
		return
	}

	why := &postgres.FatalError{
		Reason: fmt.Sprintf("expired rows of %s were inserted with a zero time or another value in %s, so they were never sent, and are kept",
			r.outbox.Table, r.outbox.Columns.PublishedAt),
		Remedy: "to publish them, see docs/operate/runbook.md#outboxrowsignored; to have them deleted, run: " + r.outbox.Command("release-ignored"),
	}
	if r.keeping.Swap(why) == nil {
		r.log.Warn("retention keeps rows that were never sent", "reason", why.Reason, "remedy", why.Remedy)
	}
}

// unsentPrefix is a run of unsent rows at the lowest ids. While its first batch is unchanged, a round skips the others.
type unsentPrefix struct {
	through int64 // its highest id
	since   time.Time
}

func (r *retention) unsentPrefix(table outbox.Table) *unsentPrefix {
	maps.DeleteFunc(r.prefixes, func(_ outbox.Table, p *unsentPrefix) bool { return time.Since(p.since) > rescanInterval })
	if r.prefixes[table] == nil {
		r.prefixes[table] = &unsentPrefix{through: math.MinInt64, since: time.Now()}
	}
	return r.prefixes[table]
}
