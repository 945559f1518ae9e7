package replay

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/reader"
	"walrelay/postgres"
)

// Rows is an inclusive range of row ids in text form. An empty bound is open.
type Rows struct{ From, To string }

// Filter selects the published rows that match every field that is set.
type Filter struct {
	reader.Match
	Rows     Rows
	EventIDs []string  // in any input format of the column's type
	Since    time.Time // inclusive bound on created_at
	Until    time.Time // exclusive bound on created_at
}

// conditions translates the filter into SQL conditions on the alias t, split as reader.Selection
// requires.
func (f *Filter) conditions(ctx context.Context, rd *reader.Reader) (selective, others string, err error) {
	var indexed, all []string
	if len(f.EventIDs) > 0 {
		column, typ, operators := rd.EventKey()
		quoted := make([]string, len(f.EventIDs))
		for i, id := range f.EventIDs {
			quoted[i] = postgres.Literal(id)
		}

		ids := fmt.Sprintf("array[%s]::%s[]", strings.Join(quoted, ", "), typ)
		if err := rd.CheckValue(ctx, "event-id", ids); err != nil {
			return "", "", err
		}
		indexed = append(indexed, operators.In("t."+column, ids))
	}

	bounds, err := f.Rows.conditions(ctx, rd)
	if err != nil {
		return "", "", err
	}

	if rd.Server.Model.OrderedByID() {
		indexed = append(indexed, bounds...)
	} else {
		all = append(all, bounds...)
	}

	matches, err := f.Match.SQL(rd)
	if err != nil {
		return "", "", err
	}
	if matches != "" {
		all = append(all, matches)
	}

	if !(f.Since.IsZero() && f.Until.IsZero()) && !rd.Server.HasColumn(rd.Outbox.Columns.CreatedAt) {
		return "", "", rd.NoTimeColumnError()
	}

	for _, bound := range []struct {
		operator string
		at       time.Time
	}{{">=", f.Since}, {"<", f.Until}} {
		if !bound.at.IsZero() {
			all = append(all, fmt.Sprintf("t.%s %s %s", postgres.Ident(rd.Time), bound.operator, rd.TimeLiteral(bound.at)))
		}
	}

	return strings.Join(indexed, " and "), strings.Join(all, " and "), nil
}

// conditions translates the range into SQL. It compares ids directly if they give the order, and
// otherwise compares their rows in replay order.
func (r Rows) conditions(ctx context.Context, rd *reader.Reader) (all []string, err error) {
	var numbers [2]int64
	for i, bound := range []struct{ flag, operator, id string }{{"from-id", ">=", r.From}, {"to-id", "<=", r.To}} {
		if bound.id == "" {
			continue
		}

		if rd.Server.Model.OrderedByID() {
			numbers[i], err = strconv.ParseInt(bound.id, 10, 64)
			if err != nil {
				return nil, cli.Usagef("--%s: %q is not an integer, but table %s has integer row ids", bound.flag, bound.id, rd.Outbox.Table)
			}
			all = append(all, fmt.Sprintf("t.%s %s %d", rd.ID, bound.operator, numbers[i]))
			continue
		}

		id := rd.RowID(bound.id)
		operators := rd.IDOperators()
		if err := rd.CheckValue(ctx, bound.flag, id); err != nil {
			return nil, err
		}

		var exists bool
		if err := rd.Conn.QueryRow(ctx, fmt.Sprintf("/* walrelay:bound */ select exists (select from %s t where %s)",
			rd.Outbox.Table.SQL(), operators.Equal("t."+rd.ID, id))).Scan(&exists); err != nil {
			return nil, rd.ReadError(err)
		}
		if !exists {
			return nil, cli.Usagef("--%s: table %s has no row with the id %q", bound.flag, rd.Outbox.Table, bound.id)
		}

		all = append(all, fmt.Sprintf("(%s) %s (select %s from %s b where %s order by 1 limit 1)",
			orderSQL(rd, "t"), bound.operator, orderSQL(rd, "b"), rd.Outbox.Table.SQL(), operators.Equal("b."+rd.ID, id)))
	}

	if r.From != "" && r.To != "" && numbers[0] > numbers[1] {
		return nil, cli.Usagef("--from-id is greater than --to-id")
	}

	return all, nil
}
