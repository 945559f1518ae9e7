package advice

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/postgres"
	"walrelay/postgres/table"
)

// orderCheck is the Check of the warning that the inserts do not follow a version, position or time column.
const orderCheck = "insert order"

// transactionSpan is how close the creation times of updated rows must be to suggest that one transaction has inserted them.
const transactionSpan = 100 * time.Millisecond

// These patterns match column names in lower case.
var (
	positionName = regexp.MustCompile(`version|position|sequence|revision|ordinal|(seq|index|idx|(sort|event)_?order)_?(no|nr|num|number)?$|event_?(no|nr|num)`)
	formatName   = regexp.MustCompile(`schema|payload|spec|api|type|format|contract`)
	timeName     = regexp.MustCompile(`occurr?ed|created|raised|recorded|happened|^(event_?)?time(stamp)?$`)
)

// insertSQL selects what the header of row l shows about its insert. A later attempt to change the row overwrites cmin.
const insertSQL = "CASE WHEN l.xmax = '0' OR l.xmax = l.xmin THEN concat_ws(' ', l.xmin, l.cmin, l.ctid) END"

// insert is a sampled row of an aggregate.
type insert struct {
	xid, command, page, line int64 // of the row's last version; xid is 0 if they are unknown

	number    int64 // the row id, if it is an integer
	id        string
	eventType string
	created   time.Time
	pending   bool
	values    []string // parallel to insertOrder.columns; empty for NULL
}

// orderColumn may record the order of an aggregate's events.
type orderColumn struct {
	name   string
	at     int // in Row.Values
	isTime bool
}

// compare takes values in text format. Times in ISO format sort as text, and numbers do so if they are equally long.
func (c orderColumn) compare(a, b string) int {
	if c.isTime {
		return strings.Compare(a, b)
	}
	return cmp.Or(cmp.Compare(len(a), len(b)), strings.Compare(a, b))
}

// insertOrder compares the order in which the rows of each aggregate were inserted with the columns that may record their order.
type insertOrder struct {
	columns    []orderColumn
	aggregates map[[3]string][]insert

	byID        bool     // the row ids follow the inserts; otherwise only the rows of one transaction can be compared
	updated     bool     // rows that are not pending may have been updated, and then show the order of the updates
	partitioned bool     // equal pages may be those of different partitions
	defaulted   []string // columns with a default
}

func newInsertOrder(o *table.Outbox, info table.Info) *insertOrder {
	order := &insertOrder{aggregates: make(map[[3]string][]insert), partitioned: info.Kind == "p"}
	for i, c := range info.Columns {
		name := strings.ToLower(c.Name)
		switch c.TypeOID {
		case pgtype.Int2OID, pgtype.Int4OID, pgtype.Int8OID:
			if positionName.MatchString(name) && !formatName.MatchString(name) && c.Name != o.Columns.ID {
				order.columns = append(order.columns, orderColumn{name: c.Name, at: i})
			}
		case pgtype.TimestampOID, pgtype.TimestamptzOID:
			if timeName.MatchString(name) || c.Name == o.Columns.CreatedAt {
				order.columns = append(order.columns, orderColumn{name: c.Name, at: i, isTime: true})
			}
		}
	}
	return order
}

func (ord *insertOrder) add(row *Row) {
	ev := row.Event
	if ev.Key() == nil {
		return
	}

	in := insert{number: ev.RowID, id: row.ID, eventType: string(ev.EventType), created: ev.CreatedAt, pending: row.Pending}
	_, _ = fmt.Sscanf(row.insert, "%d %d (%d,%d)", &in.xid, &in.command, &in.page, &in.line) // NULL leaves them 0
	for _, c := range ord.columns {
		in.values = append(in.values, string(row.Values[c.at]))
	}

	key := [3]string{string(ev.AggregateType), string(ev.AggregateID), string(ev.PartitionKey)}
	ord.aggregates[key] = append(ord.aggregates[key], in)
}

// compare sorts rows by their inserts, as far as follows can confirm that.
func (ord *insertOrder) compare(a, b insert) int {
	if ord.byID {
		return cmp.Compare(a.number, b.number)
	}
	return slices.Compare([]int64{a.xid, a.command, a.page, a.line}, []int64{b.xid, b.command, b.page, b.line})
}

// follows reports whether b was inserted after a, its predecessor by compare, in a way that the column should reflect.
func (ord *insertOrder) follows(a, b insert, c orderColumn) bool {
	sameTransaction := a.xid != 0 && a.xid == b.xid
	asInserted := !ord.updated || (a.pending && b.pending)
	switch {
	case ord.byID && c.isTime && slices.Contains(ord.defaulted, c.name): // now() is the start of a transaction, and those overlap
		return sameTransaction && asInserted
	case ord.byID:
		return true
	case !asInserted: // an ORM that sorts its updates by the primary key does so with its inserts too
		insertedTogether := b.created.Sub(a.created).Abs() < transactionSpan
		return insertedTogether && sameTransaction && a.command < b.command && a.id < b.id
	}
	return sameTransaction && (a.command < b.command || (a.page == b.page && !ord.partitioned))
}

// tally counts the pairs of consecutive inserts by how a column changes.
type tally struct {
	rises, falls, repeats int
	varies                bool   // the event type does not determine the value, as it does that of a schema's version
	againstTime           bool   // created_at does not order some pair as the column does
	example               string // of a fall
}

func (ord *insertOrder) count(column int) (t tally) {
	c := ord.columns[column]
	byType := make(map[string]string)
	for _, rows := range ord.aggregates {
		seen := make(map[string]bool)
		for i, b := range rows {
			value := b.values[column]
			t.varies = t.varies || cmp.Or(byType[b.eventType], value) != value
			byType[b.eventType] = value

			if i == 0 || value == "" || rows[i-1].values[column] == "" || !ord.follows(rows[i-1], b, c) {
				clear(seen)
				seen[value] = true
				continue
			}

			a := rows[i-1]
			change := c.compare(value, a.values[column])
			t.againstTime = t.againstTime || b.created.Compare(a.created) != change
			switch {
			case seen[value]:
				t.repeats++
			case change > 0:
				t.rises++
			default:
				t.falls++
				t.example = max(t.example, fmt.Sprintf("row %s has %s, but follows row %s, which has %s", b.id, value, a.id, a.values[column]))
			}
			seen[value] = true
		}
	}
	return t
}

// disagrees reports whether the column orders the events, and differently from their inserts.
func (t tally) disagrees(c orderColumn) bool {
	if c.isTime { // the clocks of concurrent writers explain a few falls
		return t.falls > 0 && 10*t.falls >= t.rises
	}
	return t.falls > t.repeats && (t.varies || t.rises > 0)
}

// warning returns nil unless a column disagrees with the order of the inserts.
func (ord *insertOrder) warning(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) (*Warning, error) {
	why, err := o.WhyUnordered(ctx, conn, info)
	if err != nil {
		return nil, err
	}

	ord.byID = why == "" && info.Model.OrderedByID()
	err = postgres.Query(ctx, conn, `/* walrelay:updated-rows */
SELECT coalesce(sum(pg_stat_get_tuples_inserted(part)) <= 4 * sum(pg_stat_get_tuples_updated(part)), true),
       ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = $1 AND atthasdef)
FROM unnest(`+table.TreeSQL("$1::oid")+`) part`, info.TableOID).Scan(&ord.updated, &ord.defaulted)
	if err != nil {
		return nil, fmt.Errorf("read the statistics of %s: %w", o.Table, err)
	}

	for _, rows := range ord.aggregates {
		slices.SortFunc(rows, ord.compare)
	}

	c, t, found := ord.disagreement()
	if !found {
		return nil, nil
	}

	w := &Warning{Check: orderCheck,
		Text: fmt.Sprintf("the events of a key are not inserted in the order of column %q, and streaming publishes them as they are inserted: %s", c.name, t.example),
		Fix:  "make the application insert them in that order; EF Core sorts a transaction's inserts by their key, so give its entity an identity column as the key"}
	if !info.Model.HasIntegerID() && !info.Model.HasOrderColumn() && !t.againstTime {
		w.Fix += fmt.Sprintf(". Until then, use RELAY_MODE=polling, which sorts by %q, and add no order column", o.Columns.CreatedAt)
	}
	return w, nil
}

// disagreement returns a column that disagrees with the inserts. A version or position takes precedence over the times, also if it agrees.
func (ord *insertOrder) disagreement() (column orderColumn, counted tally, found bool) {
	confirmed := false
	for i, c := range ord.columns {
		t := ord.count(i)
		switch {
		case t.disagrees(c) && !c.isTime:
			return c, t, true
		case t.disagrees(c) && !found:
			column = c
			counted = t
			found = true
		case !c.isTime && t.rises > 0 && t.falls+t.repeats == 0:
			confirmed = true
		}
	}
	return column, counted, found && !confirmed
}
