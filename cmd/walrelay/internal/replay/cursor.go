package replay

import (
	"context"
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/cmd/walrelay/internal/reader"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// idCursor lists the ids of the matching rows in replay order, unless that is the order of integer row ids.
// It uses a cursor WITH HOLD, so PostgreSQL sorts once and holds no snapshot during the replay.
type idCursor struct {
	reader *reader.Reader
	rows   int64 // total number of ids
	last   string

	at    int64    // number of ids in the cursor before ids[0]
	ids   []string // the current window
	times []string // parallel to ids; distinguishes rows that share an id
}

// source returns the FROM clause for a window: $1 holds its ids, $2 their times, and $3 the
// position before the first.
func (c *idCursor) source() string {
	return fmt.Sprintf(`(select i.id as walrelay_row, i.at as walrelay_at, i.n + $3::bigint as walrelay_position
			from unnest($1::text[]::%s[], $2::text[]::bigint[]) with ordinality i (id, at, n)) u
		join %s t on %s and %s = u.walrelay_at`, c.reader.IDType(), c.reader.Outbox.Table.SQL(),
		c.reader.IDOperators().Equal("t."+c.reader.ID, "u.walrelay_row"), c.reader.Micros("t"))
}

// open declares the cursor over the selected rows whose time is at most newest.
func (c *idCursor) open(ctx context.Context, sel reader.Selection, newest int64) error {
	conn := c.reader.Conn.PgConn()
	sql := fmt.Sprintf("/* walrelay:replay-list */ declare walrelay_list scroll cursor with hold for select t.%[1]s::text, %[2]s::text "+
		"from %[3]s t where %[4]s order by %[5]s",
		c.reader.ID, c.reader.Micros("t"), c.reader.Outbox.Table.SQL(), reader.And(sel.Published, sel.Indexed, sel.Where,
			fmt.Sprintf("%s <= %d", c.reader.Micros("t"), newest)), orderSQL(c.reader, "t"))

	// The commit materializes the cursor with a full table scan, so the timeout is disabled.
	for _, sql := range []string{"begin read only", "set local statement_timeout = 0", sql, "commit"} {
		if _, err := conn.Exec(ctx, sql).ReadAll(); err != nil {
			return c.reader.ReadError(err)
		}
	}

	results, err := conn.Exec(ctx, "move forward all in walrelay_list; fetch last from walrelay_list").ReadAll()
	if err != nil {
		return c.reader.ReadError(err)
	}

	c.rows = results[0].CommandTag.RowsAffected()
	if len(results[1].Rows) > 0 {
		c.last = string(results[1].Rows[0][0])
	}

	return nil
}

// read fetches the n ids after a cursor position. It fetches one more, which becomes --from-id of the
// resume command if the replay stops at the end of this window.
func (c *idCursor) read(ctx context.Context, after int64, n int) error {
	results, err := c.reader.Conn.PgConn().Exec(ctx, fmt.Sprintf("move absolute %d in walrelay_list; fetch forward %d from walrelay_list",
		after, n+1)).ReadAll()
	if err != nil {
		return c.reader.ReadError(err)
	}

	c.at = after
	c.ids = c.ids[:0]
	c.times = c.times[:0]
	for _, row := range results[1].Rows {
		c.ids = append(c.ids, string(row[0]))
		c.times = append(c.times, string(row[1]))
	}

	return nil
}

// window returns the first n rows of the span, if there are any.
func (c *idCursor) window(ctx context.Context, s span, n int) (w window, found bool, err error) {
	n = int(min(int64(n), s.to-s.after))
	if n <= 0 {
		return w, false, nil
	}

	if err := c.read(ctx, s.after, n); err != nil {
		return w, false, err
	}
	if len(c.ids) == 0 {
		return w, false, nil
	}

	n = min(n, len(c.ids))
	ids, err := c.reader.Conn.TypeMap().Encode(pgtype.TextArrayOID, pgtype.TextFormatCode, c.ids[:n], nil)
	if err != nil {
		return w, false, fmt.Errorf("read table %s: %w", c.reader.Outbox.Table, err)
	}

	times := []byte("{" + strings.Join(c.times[:n], ",") + "}") // integers need no quoting
	return window{span{s.after, s.after + int64(n)}, [][]byte{ids, times, strconv.AppendInt(nil, s.after, 10)}, c.id}, true, nil
}

// id returns the id of the row after a position in the current window, or "" at the end.
func (c *idCursor) id(position int64) string {
	if at := position - c.at; at < int64(len(c.ids)) {
		return c.ids[at]
	}
	return ""
}

// orderSQL returns the sort keys of a replay, for a row alias. Rows that predate
// the order column tie in it, and keep the order that they had without it.
func orderSQL(rd *reader.Reader, row string) string {
	keys := rd.IDOperators().Comparable(row + "." + rd.ID)
	if !rd.Server.Model.HasIntegerID() {
		keys = rd.Micros(row) + ", " + keys
	}
	if rd.Server.Model.HasOrderColumn() {
		// A comparison with a bound would omit the rows that have NULL.
		keys = fmt.Sprintf("coalesce(%s.%s, %d), %s", row, table.OrderColumn, int64(math.MaxInt64), keys)
	}
	return keys
}

// FirstRow returns the id of the row that a replay of these rows would send first, or "" if none of them exists.
func FirstRow(ctx context.Context, rd *reader.Reader, ids []string) (first string, err error) {
	sql := fmt.Sprintf("/* walrelay:first-row */ select coalesce((select t.%s from %s t where %s order by %s limit 1)::text, '')",
		rd.ID, rd.Outbox.Table.SQL(), rd.IDOperators().In("t."+rd.ID, "$1::text[]::"+rd.IDType()+"[]"), orderSQL(rd, "t"))
	err = postgres.Query(ctx, rd.Conn, sql, ids).Scan(&first)
	return first, rd.ReadError(err)
}

// describeOrder names the column that orders a replay, and warns if that order is unreliable.
func describeOrder(rd *reader.Reader) string {
	switch {
	case rd.Server.Model.OrderedByID():
		return "row id"
	case rd.Server.Model.HasOrderColumn():
		return table.OrderColumn + "; rows that are older than that column may be reordered"
	case rd.Time == "":
		return "row id, because the table has no time column: the events of a key may be reordered"
	case !rd.HasCreatedAt():
		return rd.Time + ", because the table has no creation time: the events of a key may be reordered"
	}
	return rd.Time
}
