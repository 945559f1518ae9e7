// Package probe has the queries with which the monitor samples an outbox table: the head of its backlog, and its
// newest rows. Users may not rely on this package.
package probe

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

const (
	headRows   = 1000       // ReadHead reads at most this many rows
	countLimit = 10_000_000 // CountBacklog counts at most this many

	// countSettings allow for millions of rows that no vacuum has seen, each of which takes about a microsecond on an idle
	// server. A longer timeout would make the status outdated, and let the count's table lock outlast the wait of a migration.
	countSettings = postgres.ShortSettings + "; SET LOCAL statement_timeout = '5s'"
)

// Backlog selects the rows that Kafka has not acknowledged.
type Backlog struct {
	FromID string // the lowest row id, or "" for all rows
	Skip   int    // how many of the first pending rows are acknowledged, but not yet marked or deleted
}

// Head describes the first rows of a backlog. Transaction ids include their epoch.
type Head struct {
	Rows    int64
	More    bool          // other rows may follow
	FirstID string        // of the first row
	XIDs    []uint64      // the transactions that wrote the rows, in ascending order
	NextXID uint64        // no transaction from this one on had ended
	Claimed time.Duration // the age of the rows of XIDs[0] according to created_at; 0 if unknown
	Pages   int64         // of the table, which the search has read; 0 if track_counts is off

	// TailID is a Backlog.FromID for a later search that skips the rows published so far, and misses
	// rows that commit late. It is "" unless ids are indexed integers and published rows are marked.
	TailID string
}

func backlogWhere(o *table.Outbox, info table.Info, b Backlog) string {
	if b.FromID == "" {
		return o.BacklogSQL(info)
	}
	return fmt.Sprintf("%s AND %s >= %s", o.BacklogSQL(info), postgres.Ident(o.Columns.ID), postgres.Literal(b.FromID))
}

// ReadHead reads the first rows of a backlog. With the index that polling needs, its cost does not
// depend on the size of the backlog.
func ReadHead(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, b Backlog) (h Head, err error) {
	created := "NULL::timestamptz"
	var zone *time.Location
	switch c := info.Column(o.Columns.CreatedAt); c.TypeOID {
	case pgtype.TimestampOID:
		zone = info.Definition.Zone
		fallthrough
	case pgtype.TimestamptzOID:
		created = table.EventTimeSQL(postgres.Ident(c.Name))
	}

	order := cmp.Or(o.PollColumn(info), o.Columns.ID)
	if b.FromID != "" {
		order = o.Columns.ID
	}

	highest := "NULL"
	// If published rows are deleted, the search for the highest id can visit all of them.
	if info.Layout.OrderedIDs && info.Model.HasIntegerID() && o.AfterPublish == checkpoint.Mark {
		highest = fmt.Sprintf("(SELECT max(%s) FROM %s)", postgres.Ident(o.Columns.ID), o.Table.SQL())
	}

	var (
		xmins []uint32
		times []*time.Time
		now   time.Time
	)

	// The statement is not prepared, because its text changes with b. LATERAL puts the search between the two readings of pagesSQL.
	err = postgres.Once(ctx, conn, fmt.Sprintf(`/* walrelay:pending */
SELECT head.*, coalesce(%[9]s::text, ''), pg_snapshot_xmax(pg_current_snapshot())::text::bigint, clock_timestamp()
FROM (%[1]s) earlier (pages), LATERAL (
  SELECT array_agg(xid), array_agg(at), coalesce((array_agg(id))[1], ''), (%[1]s) - earlier.pages
  FROM (SELECT xmin, %[2]s, %[3]s::text FROM %[4]s l WHERE %[5]s ORDER BY l.%[6]s OFFSET %[7]d LIMIT %[8]d) t (xid, at, id)) head`,
		pagesSQL(info), created, postgres.Ident(o.Columns.ID), o.Table.SQL(), backlogWhere(o, info, b), postgres.Ident(order), b.Skip, headRows, highest)).
		Scan(&xmins, &times, &h.FirstID, &h.Pages, &h.TailID, &h.NextXID, &now)
	if err != nil {
		return Head{}, fmt.Errorf("read the first pending rows of %s: %w", o.Table, err)
	}
	if h.TailID != "" {
		h.TailID = cmp.Or(h.FirstID, h.TailID)
	}

	for _, xmin := range xmins {
		h.XIDs = append(h.XIDs, withEpoch(xmin, h.NextXID))
	}

	slices.Sort(h.XIDs)
	h.XIDs = slices.Compact(h.XIDs)
	h.Rows = int64(len(xmins))
	h.More = len(xmins) == headRows

	for i, at := range times {
		if h.Claimed == 0 && at != nil && withEpoch(xmins[i], h.NextXID) == h.XIDs[0] {
			h.Claimed = eventAge(*at, now, zone)
		}
	}

	return h, nil
}

// pagesSQL returns a query for a counter of the pages that this connection has read from the table and its partitions.
func pagesSQL(info table.Info) string {
	return fmt.Sprintf("SELECT sum(pg_stat_get_xact_blocks_fetched(oid))::bigint "+
		"FROM (SELECT %[1]d::oid UNION ALL SELECT inhrelid FROM pg_inherits WHERE inhparent = %[1]d::oid) tables (oid)", info.TableOID)
}

// withEpoch returns the last transaction id up to next whose low 32 bits are xid. A frozen row keeps
// its xmin, so it looks too recent only after 2^32 transactions.
func withEpoch(xid uint32, next uint64) uint64 { return next - min(next, uint64(uint32(next)-xid)) }

// CountBacklog counts the rows of a backlog, up to countLimit. It can time out; see postgres.IsTimeout.
func CountBacklog(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, b Backlog) (rows int64, err error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	err = pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, countSettings); err != nil {
			return err
		}
		return postgres.Once(ctx, conn, fmt.Sprintf("/* walrelay:pending-count */ SELECT count(*) FROM (SELECT FROM %s WHERE %s OFFSET %d LIMIT %d) t",
			o.Table.SQL(), backlogWhere(o, info, b), b.Skip, countLimit)).Scan(&rows)
	})
	if err != nil {
		return 0, fmt.Errorf("count pending rows in %s: %w", o.Table, err)
	}
	return rows, nil
}

// ServerCheckpoint describes the transactions at PostgreSQL's latest checkpoint. It is the only
// relation between transaction ids and time that every server stores.
type ServerCheckpoint struct {
	At      time.Time // by this machine's clock; zero if unknown
	Oldest  uint64    // all earlier transactions had ended
	NextXID uint64    // no transaction from this one on had written anything
}

// ReadServerCheckpoint reads PostgreSQL's latest checkpoint.
func ReadServerCheckpoint(ctx context.Context, conn *pgx.Conn) (c ServerCheckpoint, err error) {
	var seconds float64
	var oldest uint32
	err = postgres.Query(ctx, conn, `/* walrelay:server-checkpoint */
SELECT extract(epoch FROM clock_timestamp() - checkpoint_time)::float8, oldest_active_xid,
       (split_part(next_xid, ':', 1)::bigint << 32) + split_part(next_xid, ':', 2)::bigint
FROM pg_control_checkpoint()`).Scan(&seconds, &oldest, &c.NextXID)
	if err != nil {
		return ServerCheckpoint{}, fmt.Errorf("read the latest checkpoint: %w", err)
	}

	c.At = time.Now().Add(-time.Duration(seconds * float64(time.Second)))
	c.Oldest = c.NextXID
	if oldest != 0 { // it is 0 after a shutdown, and with wal_level=minimal
		c.Oldest = withEpoch(oldest, c.NextXID)
	}

	return c, nil
}

// eventAge returns how long before now an event's time lies, or 0 if it is in the future. If zone is
// not nil, at is a timestamp without time zone. Writers store either UTC or local time in those, so
// eventAge takes the more recent reading that is not in the future.
func eventAge(at, now time.Time, zone *time.Location) time.Duration {
	age := now.Sub(at)
	if zone != nil {
		local := now.Sub(time.Date(at.Year(), at.Month(), at.Day(), at.Hour(), at.Minute(), at.Second(), at.Nanosecond(), zone))
		if age < 0 || local >= 0 && local < age {
			age = local
		}
	}
	return max(0, age)
}
