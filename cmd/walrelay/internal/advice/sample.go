package advice

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/decoder"
	"walrelay/outbox"
	"walrelay/outbox/identity"
	"walrelay/postgres"
	"walrelay/postgres/table"
	"walrelay/router"
)

// Bounds of the sample. It has two halves: the newest rows, and the oldest pending ones.
const (
	sampledRows  = 1000     // of each half
	sampledPages = 1024     // in which the newest rows are sought, if their ids do not identify them
	rowBytes     = 64 << 10 // the stored size up to which all columns of a row are read
	halfBytes    = 2 << 20  // the stored size of such rows in each half
)

// Sample is the one bounded selection of rows that all checks of their content share.
type Sample struct {
	Outbox *table.Outbox
	Server table.Info
	Router *router.Router  // from setup.Routed, with Outbox
	Format identity.Format // of Router

	// TopicColumns are read even from large rows, like the mapped columns that can form a topic.
	TopicColumns []string
}

// Row is a row of a Sample. It is valid until the next row is read.
type Row struct {
	Values [][]byte       // in text format, parallel to Server.Columns
	Event  *outbox.Event  // the columns that could be decoded
	Record *router.Record // nil if the row is too large, undecodable or unroutable
	Err    error          // why it is undecodable or unroutable; nil if it is too large to tell

	ID        string // the row id
	Pending   bool
	Published bool // false also for a row that the settings ignore, such as a failed one

	zeroTime bool
	insert   string // see insertSQL
}

// Check reads the sample, and returns the warnings about its rows. It also passes each row to visit, unless that is nil.
func (s Sample) Check(ctx context.Context, conn *pgx.Conn, visit func(*Row)) ([]Warning, error) {
	found := mistakes{format: s.Format}
	order := newInsertOrder(s.Outbox, s.Server)
	err := s.Read(ctx, conn, func(row *Row) {
		found.add(row)
		order.add(row)
		if visit != nil {
			visit(row)
		}
	})
	if err != nil || found.rows == 0 {
		return nil, err
	}

	warnings, err := found.warnings(ctx, conn, s.Outbox, s.Server)
	if err != nil {
		return warnings, err
	}

	disorder, err := order.warning(ctx, conn, s.Outbox, s.Server)
	if disorder != nil {
		warnings = append(warnings, *disorder)
	}
	return warnings, err
}

// Read passes each row of the sample to visit.
func (s Sample) Read(ctx context.Context, conn *pgx.Conn, visit func(*Row)) error {
	rows, err := decoder.NewRows(s.Outbox.Table, s.Outbox.Columns, s.Server.Columns, s.Server.Model.DecoderOptions)
	if err != nil {
		return nil // the check of the table reports it
	}

	rows.In(s.Server.Definition.Zone)
	r := sampleReader{Sample: s, rows: rows, seen: make(map[string]bool), visit: visit}
	o := s.Outbox
	info := s.Server
	list := s.sizedListSQL()

	// The halves have a statement each, because the search for pending rows can time out if it has no index.
	err = r.readHalf(ctx, conn, fmt.Sprintf("SELECT * FROM (%s) l WHERE %s", o.RecentRowsSQL(info, list, sampledRows, sampledPages), info.Model.OwnSQL("l")))
	if err != nil {
		return fmt.Errorf("read a sample of %s: %w", o.Table, err)
	}

	err = r.readHalf(ctx, conn, fmt.Sprintf("SELECT %s FROM %s l WHERE %s ORDER BY l.%s LIMIT %d",
		list, o.Table.SQL(), o.BacklogSQL(info), postgres.Ident(o.Columns.ID), sampledRows))
	firstHalfSuffices := postgres.IsTimeout(err) && len(r.seen) > 0
	if err != nil && !firstHalfSuffices {
		return fmt.Errorf("read a sample of %s: %w", o.Table, err)
	}
	return nil
}

// sizedListSQL selects the columns of row l, their stored size, which is known without reading large values, and insertSQL.
func (s Sample) sizedListSQL() string {
	var names, sizes []string
	for _, c := range s.Server.Columns {
		name := "l." + postgres.Ident(c.Name)
		names = append(names, name)
		sizes = append(sizes, "coalesce(pg_column_size("+name+"), 0)::bigint")
	}
	return fmt.Sprintf("%s, %s AS walrelay_size, %s AS walrelay_insert", strings.Join(names, ", "), strings.Join(sizes, " + "), insertSQL)
}

// halfSQL returns the statement that reads the result of a query for sizedListSQL. After the table's columns, it selects
// the row id, whether all columns were read, whether the row has a zero time, whether it is pending, whether it is
// marked, and the result of insertSQL.
func (s Sample) halfSQL(query string, maxRowBytes int) string {
	c := s.Outbox.Columns
	columns := s.Server.Columns
	var list []string
	for _, column := range columns {
		list = append(list, "CASE WHEN l.walrelay_read THEN l."+postgres.Ident(column.Name)+" END")
	}

	for _, name := range append([]string{c.Topic, c.AggregateType, c.EventType}, s.TopicColumns...) {
		if at, _ := decoder.Locate(columns, name); at >= 0 {
			list[at] = "l." + postgres.Ident(columns[at].Name)
		}
	}

	return fmt.Sprintf(`/* walrelay:sample */ SELECT %[1]s, l.%[2]s::text, l.walrelay_read, %[3]s, %[7]s, %[8]s, l.walrelay_insert FROM (
  SELECT *, walrelay_size <= %[4]d AND sum(walrelay_size) FILTER (WHERE walrelay_size <= %[4]d) OVER (ROWS UNBOUNDED PRECEDING) <= %[5]d AS walrelay_read
  FROM (%[6]s) l) l`, strings.Join(list, ", "), postgres.Ident(c.ID), s.Server.Model.ZeroTimeSQL(), maxRowBytes, halfBytes, query,
		s.Outbox.PendingSQL(s.Server), s.Outbox.MarkedSQL(s.Server))
}

// sampleReader decodes and routes the rows as the relay does.
type sampleReader struct {
	Sample
	rows   *decoder.Rows
	seen   map[string]bool // by row id, because the halves can overlap
	visit  func(*Row)
	record router.Record
}

// readHalf reads the rest of a half without its content if that is invalid or too slow to read, so that its topics are known.
func (r *sampleReader) readHalf(ctx context.Context, conn *pgx.Conn, query string) error {
	before := len(r.seen)
	err := r.read(ctx, conn, r.halfSQL(query, rowBytes))
	if postgres.IsUnsendableValue(err) || postgres.IsTimeout(err) && len(r.seen) > before {
		return r.read(ctx, conn, r.halfSQL(query, -1))
	}
	return err
}

func (r *sampleReader) read(ctx context.Context, conn *pgx.Conn, sql string) error {
	return postgres.WithShortTimeout(ctx, conn, func(pgx.Tx) error {
		result := conn.PgConn().ExecParams(ctx, sql, nil, nil, nil, nil)
		for result.NextRow() {
			r.add(result.Values())
		}
		_, err := result.Close()
		return err
	})
}

func (r *sampleReader) add(values [][]byte) {
	width := len(r.Server.Columns)
	id := string(values[width])
	complete := string(values[width+1]) == "t"
	zeroTime := string(values[width+2]) == "t"
	pending := string(values[width+3]) == "t"
	published := string(values[width+4]) == "t" && !zeroTime

	if r.seen[id] {
		return
	}

	r.seen[id] = true
	var needed [][]byte
	for _, c := range r.rows.Columns() {
		at, _ := decoder.Locate(r.Server.Columns, c.Name)
		needed = append(needed, slices.Clone(values[at])) // the decoder changes bytea values
	}

	ev, err := r.rows.Row(needed, false) // after an error, ev has the other columns
	row := Row{Values: values[:width], Event: ev, ID: id, Pending: pending, Published: published, zeroTime: zeroTime, insert: string(values[width+5])}
	switch {
	case !complete:
	case err != nil:
		row.Err = err
	default:
		row.Err = r.Router.Route(ev, &r.record)
		if row.Err == nil {
			row.Record = &r.record
		}
	}
	r.visit(&row)
}
