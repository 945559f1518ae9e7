package table

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/internal/conn/postgres"
)

const (
	headRows   = 1000       // ReadHead reads at most this many rows
	countLimit = 10_000_000 // CountBacklog counts at most this many
)

// Backlog selects the rows that Kafka has not acknowledged.
type Backlog struct {
	FromID string // the lowest row id, if earlier rows only look pending; otherwise ""
	Skip   int    // how many of the first pending rows are acknowledged, but not yet marked or deleted
}

// Head describes the first rows of a backlog. It is zero if there are none. Transaction ids include their epoch.
type Head struct {
	Rows    int64
	More    bool          // other rows may follow
	FirstID string        // of the first row
	XIDs    []uint64      // the transactions that wrote the rows, in ascending order
	NextXID uint64        // no transaction from this one on had ended
	Claimed time.Duration // the age of the rows of XIDs[0] according to created_at; 0 if unknown
}

func (o *Outbox) backlogWhere(v Info, b Backlog) string {
	if b.FromID == "" {
		return o.BacklogSQL(v)
	}
	return fmt.Sprintf("%s AND %s >= %s", o.BacklogSQL(v), postgres.Ident(o.Columns.ID), postgres.Literal(b.FromID))
}

// ReadHead reads the first rows of a backlog. With the index that polling needs, its cost does not
// depend on the size of the backlog.
func (o *Outbox) ReadHead(ctx context.Context, conn *pgx.Conn, v Info, b Backlog) (h Head, err error) {
	created, zone := "NULL::timestamptz", (*time.Location)(nil)
	switch c := v.Column(o.Columns.CreatedAt); c.TypeOID {
	case pgtype.TimestampOID:
		zone = v.Definition.Zone
		fallthrough
	case pgtype.TimestamptzOID:
		created = EventTimeSQL(postgres.Ident(c.Name))
	}
	rows := postgres.Prepared(ctx, conn, fmt.Sprintf(`/* walrelay:pending */
SELECT xmin, (SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint), %s::text, %s, clock_timestamp()
FROM %s l WHERE %s ORDER BY l.%s OFFSET %d LIMIT %d`,
		postgres.Ident(o.Columns.ID), created, o.Table.SQL(), o.backlogWhere(v, b), postgres.Ident(cmp.Or(o.PollColumn(v), o.Columns.ID)), b.Skip, headRows))
	var (
		xmin   uint32
		id     pgtype.Text
		at     *time.Time
		now    time.Time
		oldest uint64
	)
	err = rows.ForEach([]any{&xmin, &h.NextXID, &id, &at, &now}, func() error {
		xid := withEpoch(xmin, h.NextXID)
		if h.Rows == 0 {
			h.FirstID = id.String
		}
		if h.Rows == 0 || xid < oldest {
			oldest, h.Claimed = xid, 0
		}
		if xid == oldest && h.Claimed == 0 && at != nil {
			h.Claimed = eventAge(*at, now, zone)
		}
		h.Rows, h.XIDs = h.Rows+1, append(h.XIDs, xid)
		return nil
	})
	if err != nil {
		return Head{}, fmt.Errorf("read the first pending rows of %s: %w", o.Table, err)
	}
	slices.Sort(h.XIDs)
	h.XIDs, h.More = slices.Compact(h.XIDs), h.Rows == headRows
	return h, nil
}

// withEpoch returns the last transaction id up to next whose low 32 bits are xid.
func withEpoch(xid uint32, next uint64) uint64 { return next - min(next, uint64(uint32(next)-xid)) }

// CountBacklog counts the rows of a backlog, up to countLimit. It has a short timeout; see postgres.IsTimeout.
func (o *Outbox) CountBacklog(ctx context.Context, conn *pgx.Conn, v Info, b Backlog) (rows int64, err error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()
	err = postgres.WithShortTimeout(ctx, conn, func(pgx.Tx) error {
		return postgres.Once(ctx, conn, fmt.Sprintf("/* walrelay:pending-count */ SELECT count(*) FROM (SELECT FROM %s WHERE %s OFFSET %d LIMIT %d) t",
			o.Table.SQL(), o.backlogWhere(v, b), b.Skip, countLimit)).Scan(&rows)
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
	c.At, c.Oldest = time.Now().Add(-time.Duration(seconds*float64(time.Second))), c.NextXID
	if oldest != 0 { // it is 0 after a shutdown, and with wal_level=minimal
		c.Oldest = withEpoch(oldest, c.NextXID)
	}
	return c, nil
}
