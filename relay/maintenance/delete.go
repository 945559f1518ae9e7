package maintenance

import (
	"context"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/searchpath"
	"walrelay/postgres/table"
)

// rowConditions holds the SQL conditions that apply OUTBOX_RETENTION to a row with the alias o.
type rowConditions struct {
	pending   string // written so that the index on pending rows can serve it
	published string
	recent    string // published or discarded within the retention period
	expired   string // published before the retention period
	unsent    string // looks expired, but was inserted so; neither published nor expired includes it
	hasStatus bool   // a row can be neither pending nor published
	integerID bool   // ids are integers, so their order approximates age
	info      table.Info
}

// readRowConditions builds the conditions. It fails if the table has no published_at column.
func readRowConditions(ctx context.Context, conn *pgx.Conn, o *table.Outbox, keep time.Duration) (rowConditions, error) {
	var r rowConditions
	server, err := o.Describe(ctx, conn)
	switch {
	case err != nil:
		return r, err
	case !server.HasPublishedAt:
		return r, &postgres.FatalError{
			Reason: fmt.Sprintf("OUTBOX_RETENTION: table %s has no column %q that records when a row was published", o.Table, o.Columns.PublishedAt),
			Remedy: "map the column with OUTBOX_COLUMN_PUBLISHED_AT, or run " + o.Command("migrate mark") + " as the table's owner, which adds it: " +
				"rows that are published from then on are deleted",
		}
	}

	at := "o." + postgres.Ident(o.Columns.PublishedAt)
	since := fmt.Sprintf("statement_timestamp() - make_interval(secs => %g)", keep.Seconds())
	r.info = server
	r.integerID = server.Model.HasIntegerID()
	r.pending = server.Model.PendingSQL("o")
	r.published = at + " IS NOT NULL"
	r.recent = at + " >= " + since
	r.expired = at + " < " + since + o.GuardSQL("AND")

	if own := server.Model.OwnSQL("o"); own != "true" {
		r.published += " AND " + own
		r.recent += " AND " + own
		r.expired += " AND " + own
	}

	state := server.Model.PublishedStateSQL("o")
	if state != "" {
		r.published += " AND " + state
		r.expired += " AND " + state
	}
	r.hasStatus = o.Pending != "" || state != ""
	return r, nil
}

// deleteRows deletes the expired rows of the outbox or of its DEFAULT partition.
func (r *retention) deleteRows(ctx context.Context, conn *pgx.Conn, table outbox.Table) error {
	return r.deleteWhere(ctx, conn, table, r.rows.expired)
}

// emptyPartition deletes the expired rows of a partition that cannot be dropped. It stops deleting if an operator detaches it.
func (r *retention) emptyPartition(ctx context.Context, conn *pgx.Conn, l *layout, day partition) error {
	attached := fmt.Sprintf(" AND o.tableoid = %d AND EXISTS (SELECT FROM pg_inherits WHERE inhrelid = %[1]d AND inhparent = %d)", day.oid, l.oid)
	return r.deleteWhere(ctx, conn, day.table, r.rows.expired+attached)
}

func (r *retention) deleteWhere(ctx context.Context, conn *pgx.Conn, table outbox.Table, expired string) error {
	walk := r.deleteByPage
	if r.rows.integerID {
		walk = r.deleteByID
	}

	total, err := walk(ctx, conn, table, expired)
	if total > 0 {
		r.log.Debug("deleted old rows", "rows", total, "older_than", r.keep)
	}
	return err
}

// deleteByIDSQL examines the next $2 rows after id $1 and deletes those that are expired and not
// locked. The ids of walked only bound the work: {old} decides, also among rows that share an id.
const deleteByIDSQL = `/* walrelay:retention */
WITH walked AS MATERIALIZED (
	SELECT o.{id} AS id, {old} AS old, {young} AS young, {unsent} AS unsent FROM {table} o WHERE o.{id} > $1::bigint ORDER BY o.{id} LIMIT $2
), old AS MATERIALIZED (
	SELECT o.{id} AS id FROM {table} o WHERE o.{id} = ANY (ARRAY(SELECT id FROM walked WHERE old)) AND {old} FOR UPDATE SKIP LOCKED
), gone AS (
	DELETE FROM {table} o WHERE o.{id} = ANY (ARRAY(SELECT id FROM old)) AND {old} RETURNING 1
)
SELECT count(*), coalesce(max(id), 0), coalesce(bool_or(young), false), (SELECT count(*) FROM gone), count(*) FILTER (WHERE unsent) FROM walked`

// deleteByID scans in id order until a batch has a recent row and nothing to delete. If that
// happens at a negative id, it continues from 0: an exhausted sequence may have been restarted
// below zero, which makes the lowest ids the newest.
func (r *retention) deleteByID(ctx context.Context, conn *pgx.Conn, table outbox.Table, expired string) (total int64, err error) {
	sql := r.expand(searchpath.WithUserPath(deleteByIDSQL), table, expired)
	prefix := r.unsentPrefix(table)
	inPrefix := true
	for cursor, more := int64(math.MinInt64), true; more && r.isLeader(); {
		var seen, removed, unsent int64
		var recent bool
		began := time.Now()

		err := postgres.Prepared(ctx, conn, sql, cursor, retentionBatch).Scan(&seen, &cursor, &recent, &removed, &unsent)
		if err != nil {
			return total, r.deleteError(table, err)
		}

		total += removed
		r.deleted.Add(float64(removed))

		r.foundUnsent = r.foundUnsent || unsent > 0
		inPrefix = inPrefix && unsent == retentionBatch
		if inPrefix {
			prefix.through = max(prefix.through, cursor)
			cursor = prefix.through
		}

		stop := recent && removed == 0
		if stop && cursor < 0 {
			stop = false
			cursor = -1
		}

		more = seen == retentionBatch && !stop
		if more {
			if err := throttle(ctx, began); err != nil {
				return total, err
			}
		}
	}
	return total, nil
}

// deleteByPageSQL deletes expired rows in heap pages $1 to $2 of the table and of each partition.
// It returns their count, the size in pages of the largest relation, and whether the pages have an unsent row. The pages
// only bound the work, and the condition on the ctid alone, which the IN implies, gives a TID scan.
const deleteByPageSQL = `/* walrelay:retention */
WITH old AS MATERIALIZED (
	SELECT o.tableoid AS part, o.ctid AS place FROM {table} o WHERE o.ctid >= format('(%s,0)', $1::bigint)::tid AND o.ctid < format('(%s,0)', $2::bigint)::tid
		AND {old} LIMIT {batch} FOR UPDATE SKIP LOCKED
), gone AS (
	DELETE FROM {table} o WHERE o.ctid = ANY (ARRAY(SELECT place FROM old)) AND (o.tableoid, o.ctid) IN (SELECT part, place FROM old) RETURNING 1
)
SELECT (SELECT count(*) FROM gone), greatest(pg_relation_size({oid}), (SELECT max(pg_relation_size(relid)) FROM pg_partition_tree({oid})))
	/ current_setting('block_size')::bigint,
	EXISTS (SELECT FROM {table} o WHERE o.ctid >= format('(%s,0)', $1::bigint)::tid AND o.ctid < format('(%s,0)', $2::bigint)::tid AND {unsent})`

// The numbers of heap pages that one DELETE scans.
const (
	minPages = 32   // while it finds many expired rows
	maxPages = 8192 // 64 MiB
)

// deleteByPage scans the whole table, for ids that do not indicate age. It widens the page range
// while few rows are expired.
func (r *retention) deleteByPage(ctx context.Context, conn *pgx.Conn, table outbox.Table, expired string) (total int64, err error) {
	sql := r.expand(searchpath.WithUserPath(deleteByPageSQL), table, expired)
	for from, pages, size := int64(0), int64(minPages), int64(1); from < size && r.isLeader(); {
		var removed int64
		var unsent bool
		began := time.Now()
		err := postgres.Prepared(ctx, conn, sql, from, from+pages).Scan(&removed, &size, &unsent)
		if err != nil {
			return total, r.deleteError(table, err)
		}

		total += removed
		r.deleted.Add(float64(removed))
		r.foundUnsent = r.foundUnsent || unsent

		switch { // after a full batch, the same pages may have more expired rows
		case removed == retentionBatch:
			pages = minPages
		case removed > retentionBatch/4:
			from += pages
			pages = minPages
		default:
			from += pages
			pages = min(2*pages, maxPages)
		}

		if from < size {
			if err := throttle(ctx, began); err != nil {
				return total, err
			}
		}
	}
	return total, nil
}

func (r *retention) expand(sql string, table outbox.Table, expired string) string {
	return strings.NewReplacer("{table}", table.SQL(), "{oid}", postgres.Literal(table.SQL())+"::regclass", "{id}", postgres.Ident(r.outbox.Columns.ID),
		"{old}", expired, "{unsent}", r.rows.unsent, "{young}", r.rows.recent, "{batch}", fmt.Sprint(retentionBatch)).Replace(sql)
}

func (r *retention) deleteError(table outbox.Table, err error) error {
	if postgres.IsPermissionDenied(err) {
		return &postgres.FatalError{Reason: fmt.Sprintf("role %q lacks DELETE on table %s", r.outbox.Database.User, table),
			Remedy: postgres.ShowSQL("GRANT DELETE ON %s TO %s", table.SQL(), postgres.Ident(r.outbox.Database.User)), Err: err}
	}
	return fmt.Errorf("delete old rows of %s: %w", table, err)
}
