package replication

import (
	"bytes"
	"context"
	"crypto/md5"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/internal/conn/postgres"
	"walrelay/outbox"
)

// The stream has a row as it was inserted. If the application updates it afterwards, as some ORMs
// do within the transaction, only the table has the intended event. A session therefore compares
// the first pending rows with their streamed versions. Once one differs, it reads the following
// rows of the backlog from the table, one by one in commit order. Rows that commit after the
// session began are only sampled, and a difference is logged.

const (
	// CauseChanged means that rows in the slot were updated after their insert.
	CauseChanged = "row_changed"

	comparedRows = 100     // a sample suffices: an application that updates rows does so routinely
	comparedSize = 1 << 16 // larger payloads are not compared
)

// versions holds the payload hashes with which updated rows are detected.
type versions struct {
	pending map[string]string // hashes by id of rows that were pending at the start; nil when done
	reread  int               // rows still to read from the table; reset whenever a row differs
	logged  bool
	sampled atomic.Pointer[version] // a published event, for compareSample
}

// version identifies the payload of a row at one point in time.
type version struct {
	id      string
	payload string // hexadecimal MD5, the fastest hash that both PostgreSQL and Go provide
}

func versionOf(ev *outbox.Event) version {
	sum := md5.Sum(ev.Payload)
	return version{checkpoint.RowOf(ev).ID(), hex.EncodeToString(sum[:])}
}

// versionSQL returns a query for row ids and payload hashes. The caller appends a condition.
func (x *session) versionSQL(tag string) string {
	payload := pgx.Identifier{x.outbox.Columns.Payload}.Sanitize()
	text := "convert_to(" + payload + "::text, CASE getdatabaseencoding() WHEN 'SQL_ASCII' THEN 'SQL_ASCII' ELSE 'UTF8' END)" // the bytes that the stream carries
	if slices.Contains(x.info.Columns, decoder.Column{Name: x.outbox.Columns.Payload, TypeOID: pgtype.ByteaOID}) {
		text = payload
	}
	return fmt.Sprintf("/* walrelay:%s */ SELECT %s::text, coalesce(md5(%s), md5('')) FROM %s l WHERE pg_column_size(%s) < %d AND ",
		tag, pgx.Identifier{x.outbox.Columns.ID}.Sanitize(), text, x.outbox.Table.SQL(), payload, comparedSize)
}

// readVersions reads the payload hashes of the first pending rows, to detect rows that were updated
// after their insert.
func (x *session) readVersions(ctx context.Context) error {
	if !x.store.Persistent() || !x.info.HasColumn(x.outbox.Columns.Payload) {
		return nil
	}
	ctx, done := postgres.WithTimeout(ctx)
	defer done()
	result, err := postgres.Probe(ctx, x.sql.PgConn(), fmt.Sprintf("%s %s ORDER BY %s LIMIT %d", x.versionSQL("versions"), x.outbox.BacklogSQL(x.info), strings.Join(x.info.Model.Order, ", "), comparedRows))
	if err == nil && len(result.Rows) > 0 {
		x.versions.pending = make(map[string]string)
		for _, row := range result.Rows {
			x.versions.pending[string(row[0])] = string(row[1])
		}
	}
	if err != nil && !isServerError(err) {
		return fmt.Errorf("read the payload hashes of pending rows: %w", err)
	}
	return nil
}

// isServerError reports whether PostgreSQL rejected the statement, for example because of a lock or
// invalid UTF-8. The comparison is best-effort, so callers ignore such errors.
func isServerError(err error) bool {
	_, ok := errors.AsType[*pgconn.PgError](err)
	return ok
}

// current returns the table's version of an event that was updated or has outdated columns. It
// returns the stream's version of any other event, and of one whose row was deleted.
func (x *session) current(ev *outbox.Event, rowErr *decoder.RowError) (*outbox.Event, *decoder.RowError, error) {
	cause := CauseChanged
	switch outdated := x.decoder.Outdated(); {
	case outdated && x.txn.begin.FinalLSN >= x.origin.walEnd:
		return nil, nil, errColumnsChanged
	case outdated:
		cause = CauseReshaped
	case rowErr != nil || ev.Size > x.shared.RowLimit || !x.changed(ev):
		return ev, rowErr, nil
	}
	if !x.versions.logged {
		x.versions.logged = true
		x.log.Info("rows in the slot differ from the table: publishing the table's version of those that still exist", "cause", cause)
	}
	stored, storedErr, err := x.reread(x.rowOf(ev), rowErr)
	if stored == nil {
		return ev, rowErr, err
	}
	if !bytes.Equal(stored.Payload, ev.Payload) {
		x.versions.reread = comparedRows
	}
	return stored, storedErr, nil
}

// changed reports whether a row that committed before the session began may have been updated since
// its insert.
func (x *session) changed(ev *outbox.Event) bool {
	if x.txn.begin.FinalLSN >= x.origin.walEnd {
		x.versions.pending, x.versions.reread = nil, 0
	}
	if x.versions.reread > 0 {
		x.versions.reread--
		return true
	}
	if x.versions.pending == nil {
		return false
	}
	id := checkpoint.RowOf(ev).ID()
	is, ok := x.versions.pending[id]
	if !ok {
		return false
	}
	if delete(x.versions.pending, id); len(x.versions.pending) == 0 {
		x.versions.pending = nil // skips the lookup for the rest of the backlog
	}
	return is != versionOf(ev).payload
}

// sample records the payload hash of a streamed event for compareSample, unless the previous sample
// has not been compared yet.
func (x *session) sample(ev *outbox.Event) {
	fromStream := ev == x.decoder.Event()
	if fromStream && x.versions.sampled.Load() == nil && len(ev.Payload) < comparedSize {
		v := versionOf(ev)
		x.versions.sampled.Store(&v)
	}
}

// compareSample warns once if the sampled event's row now has a different payload.
func (x *session) compareSample(ctx context.Context) error {
	was := x.versions.sampled.Load()
	if was == nil || !x.info.HasColumn(x.outbox.Columns.Payload) || x.source.warnedChanged.Load() {
		return nil
	}
	ctx, done := postgres.WithTimeout(ctx)
	defer done()
	var is version
	err := x.sql.QueryRow(ctx, x.versionSQL("version")+pgx.Identifier{x.outbox.Columns.ID}.Sanitize()+" = $1", was.id).Scan(&is.id, &is.payload)
	if err != nil && !errors.Is(err, pgx.ErrNoRows) && !isServerError(err) {
		return fmt.Errorf("compare an event with its row: %w", err)
	}
	if x.versions.sampled.Store(nil); err == nil && is != *was && !x.source.warnedChanged.Swap(true) {
		x.log.Warn("the application changes rows after inserting them, but the stream contains only the inserted values", "row", was.id,
			"remedy", "insert each event with its final values; or set RELAY_MODE=polling, which publishes rows as they were committed")
	}
	return nil
}
