package table

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"
	_ "time/tzdata"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// Definition holds the properties of the table that a session reads once and then relies on.
type Definition struct {
	Fingerprint string         // changes if the table is altered or replaced; see FingerprintSQL
	Filter      string         // SQL: the publication's row filter and the shard's condition, if any
	Zone        *time.Location // the default TimeZone, used to interpret timestamps without a zone

	PublicationFilter string // Filter without the shard's condition

	verified *atomic.Pointer[string] // Filter as HasShardFilter last found it in a shard's publication
}

// FingerprintSQL returns an SQL expression whose value changes if the table is replaced, truncated
// or rewritten, gains a column, or has its policies or publication entry changed. It does not lock
// the table. A partitioned table has no filenode that would reveal a new column type, so its types are included.
func (o *Outbox) FingerprintSQL() string {
	return fmt.Sprintf(`(select concat_ws('.', c.oid, c.relnatts, c.relfilenode, `+
		`case when c.relkind = 'p' then array(select atttypid from pg_attribute where attrelid = c.oid and attnum > 0 order by attnum) end, `+
		`case when row_security_active(c.oid) then array(select xmin from pg_policy where polrelid = c.oid order by oid) end,
	(select r.xmin from pg_publication_rel r join pg_publication p on p.oid = r.prpubid where p.pubname = %s and r.prrelid = c.oid)) `+
		`from pg_class c where c.oid = to_regclass(%s))`,
		postgres.Literal(o.publication()), postgres.Literal(o.Table.SQL()))
}

// queueDefinition must precede queueColumns. If the table is altered between the two, the
// fingerprint is then the outdated part, so the next comparison detects the change.
func (o *Outbox) queueDefinition(ctx context.Context, b *postgres.Batch) func() (Definition, error) {
	rows := b.Query(ctx, fmt.Sprintf(`/* walrelay:shape */
SELECT coalesce(%s, ''), coalesce((SELECT to_jsonb(pt)->>'rowfilter' FROM pg_publication_tables pt
         WHERE pt.pubname = %s AND pt.schemaname = %s AND pt.tablename = %s), ''),
       z.reset_val, extract(epoch FROM (now() AT TIME ZONE z.reset_val) - (now() AT TIME ZONE 'UTC'))::int
FROM pg_settings z WHERE z.name = 'TimeZone'%s`,
		o.FingerprintSQL(), postgres.Literal(o.publication()), postgres.Literal(o.Table.Schema), postgres.Literal(o.Table.Name), o.GuardSQL("AND")))

	return func() (s Definition, err error) {
		var zone string
		var offset int // current offset in seconds east of UTC
		err = rows.Scan(&s.Fingerprint, &s.Filter, &zone, &offset)
		if err != nil {
			return s, fmt.Errorf("read the table definition and row filter: %w", err)
		}

		s.PublicationFilter = s.Filter
		s.Zone, err = time.LoadLocation(zone)
		if err != nil { // for example a POSIX zone specification
			s.Zone = time.FixedZone(zone, offset)
		}
		return s, nil
	}
}

// PendingSQL returns the SQL condition that a row is waiting to be published. It includes the
// publication's row filter, so that polling and streaming publish the same rows.
func (o *Outbox) PendingSQL(info Info) string {
	pending := info.Model.PendingSQL("")
	if info.Definition.Filter != "" {
		pending += " AND " + info.Definition.Filter
	}
	return pending
}

// CountPendingSQL returns a query for operators to run.
func (o *Outbox) CountPendingSQL() string {
	return fmt.Sprintf("SELECT count(*) FROM %s WHERE %s IS NULL", o.Table.SQL(), pgx.Identifier{o.Columns.PublishedAt}.Sanitize())
}

// HasPending reports whether any row is pending.
func (o *Outbox) HasPending(ctx context.Context, conn *pgx.Conn, info Info) (bool, error) {
	rows, err := postgres.QuerySimple(ctx, conn.PgConn(),
		fmt.Sprintf("/* walrelay:unmarked */ SELECT count(*) FROM (SELECT 1 FROM %s WHERE %s LIMIT 1) t", o.Table.SQL(), o.PendingSQL(info)))
	if postgres.IsPermissionDenied(err) {
		return false, o.PrivilegeError("SELECT", err)
	}
	if err != nil {
		return false, fmt.Errorf("look for pending rows: %w", err)
	}
	return rows[0][0] != "0", nil
}

// FormatPending formats a count of pending rows for a message. If capped, n is a lower bound.
func FormatPending(n int, capped bool) string {
	switch {
	case n == 1:
		return "1 unpublished row"
	case capped:
		return fmt.Sprintf("at least %d unpublished rows", n)
	}
	return fmt.Sprintf("%d unpublished rows", n)
}
