package replay

import (
	"context"
	"fmt"
	"strconv"

	"walrelay/cmd/walrelay/internal/reader"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// span is the range of positions (after, to]. A row's position is its id if ids give the order, and
// otherwise its ordinal in the idCursor.
type span struct{ after, to int64 }

// rowSource reads the outbox in replay order, with one short transaction per statement. It is used by
// one goroutine.
type rowSource struct {
	reader    *reader.Reader
	selection reader.Selection

	idCursor *idCursor // nil if row ids give the order
	pageSQL  string

	windowRows int // rows that the next statement examines
	maxRows    int // per page
	maxBytes   int // per page; a single row may exceed it
}

// openTable connects and checks that the table records which rows are published.
func openTable(ctx context.Context, o *Options, source *table.Outbox) (*rowSource, error) {
	read, err := reader.Open(ctx, source)
	if err != nil {
		return nil, err
	}

	src := &rowSource{reader: read, windowRows: o.PageRows, maxRows: o.PageRows, maxBytes: o.PageBytes}
	if err := src.prepare(ctx, o); err != nil {
		src.reader.Close()
		return nil, err
	}
	return src, nil
}

func (src *rowSource) prepare(ctx context.Context, o *Options) (err error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	src.selection.Published, err = src.reader.PublishedRows(ctx)
	if err != nil {
		return err
	}

	src.selection.Indexed, src.selection.Where, err = o.Filter.conditions(ctx, src.reader)
	if err != nil {
		return err
	}

	src.selection.Where = reader.And(src.selection.Where, src.reader.Server.Model.OwnSQL("t"))

	source := fmt.Sprintf("%s t", src.reader.Outbox.Table.SQL())
	bounds := fmt.Sprintf("t.%[1]s > $1::bigint and t.%[1]s <= $2::bigint", src.reader.ID)
	position := fmt.Sprintf("t.%s::bigint", src.reader.ID)
	if !src.reader.Server.Model.OrderedByID() {
		src.idCursor = &idCursor{reader: src.reader}
		source = src.idCursor.source()
		bounds = "true"
		position = "u.walrelay_position"
	}

	// The GROUPS frame keeps rows with the same id on one page. Ids can repeat if the table has no
	// unique index on them.
	r := table.NewProjection(src.reader.Outbox.Columns, src.reader.Rows.Columns(), o.Kafka.RowLimit())
	src.pageSQL = fmt.Sprintf(`/* walrelay:replay-page */
		select %s, l.large, o.walrelay_position, o.walrelay_id
		from (
			select q.*, sum(q.stored) over (order by q.walrelay_position groups between unbounded preceding and 1 preceding) as before
			from (select %s as walrelay_position, t.%s::text as walrelay_id, %s, %s as stored from %s where %s) q
		) o cross join lateral (select %s as large offset 0) l
		where coalesce(o.before, 0) < %d
		order by o.walrelay_position`,
		r.List, position, src.reader.ID, r.Names, r.Stored, source, reader.And(bounds, src.selection.Published, src.selection.Indexed, src.selection.Where),
		r.Large, src.maxBytes)

	return nil
}

// window is a part of a span, with the arguments of the statement that reads it.
type window struct {
	span
	args [][]byte
	next func(position int64) string // returns the id of the row after a position
}

// window returns the first n rows of the span, whether or not they match, if there are any.
func (src *rowSource) window(ctx context.Context, s span, n int) (w window, found bool, err error) {
	if src.idCursor != nil {
		return src.idCursor.window(ctx, s, n)
	}

	var last *int64
	err = src.reader.Conn.QueryRow(ctx, fmt.Sprintf(`/* walrelay:replay-window */
		select max(q.id)::bigint from (select t.%[1]s as id from %[2]s t where t.%[1]s > $1::bigint and t.%[1]s <= $2::bigint and %[3]s
			order by t.%[1]s limit $3) q`,
		src.reader.ID, src.reader.Outbox.Table.SQL(), reader.And(src.selection.Indexed)), s.after, s.to, n).Scan(&last)
	if err != nil {
		return w, false, src.reader.ReadError(err)
	}
	if last == nil {
		return w, false, nil
	}

	return window{span{s.after, *last}, [][]byte{strconv.AppendInt(nil, s.after, 10), strconv.AppendInt(nil, *last, 10)},
		func(position int64) string { return strconv.FormatInt(position+1, 10) }}, true, nil
}

// page reads the next page of matching rows. It returns nil at the end of the span.
func (src *rowSource) page(ctx context.Context, s span) (*page, error) {
	p := newPage()
	for !src.full(p) {
		before := len(p.rows)
		found, err := src.extend(ctx, p, &s)
		if err != nil {
			return nil, err
		}
		if !found {
			break
		}

		// Widen the window if few rows match.
		if matched := len(p.rows) - before; matched < src.maxRows/4 {
			src.windowRows = min(2*src.windowRows, reader.WindowRows)
		} else {
			src.windowRows = src.maxRows
		}
	}

	if len(p.rows) == 0 {
		return nil, nil
	}

	return p, nil
}

func (src *rowSource) full(p *page) bool { return len(p.rows) >= src.maxRows || p.size >= src.maxBytes }

// extend adds the matching rows of the next window to the page, until it is full, and advances s.
func (src *rowSource) extend(ctx context.Context, p *page, s *span) (found bool, err error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	w, found, err := src.window(ctx, *s, src.windowRows)
	if err != nil {
		return false, err
	}
	if !found {
		return false, nil
	}

	s.after = w.to
	result := src.reader.Conn.PgConn().ExecParams(ctx, src.pageSQL, w.args, nil, nil, nil)
	columns := len(src.reader.Rows.Columns())
	full := false
	var parseErr error
	for result.NextRow() {
		values := result.Values()
		position, err := strconv.ParseInt(string(values[columns+1]), 10, 64)
		if err != nil {
			parseErr = fmt.Errorf("read table %s: row id: %w", src.reader.Outbox.Table, err)
			continue
		}

		// Check the limits again: the statement counts compressed bytes, and a window can have more
		// rows than a page.
		full = full || src.full(p) && position != p.last
		if !full {
			p.add(position, string(values[columns+2]), values[:columns], string(values[columns]) == "t")
			p.next = w.next(position)
			// Advance row by row: the byte limit may end the result before the end of the window.
			s.after = position
		}
	}

	if _, err := result.Close(); err != nil {
		return false, src.reader.ReadError(err)
	}

	return true, parseErr
}
