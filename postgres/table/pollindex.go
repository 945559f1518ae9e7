package table

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/postgres"
)

// PollColumn returns the column by which polling sorts, or "" if there is none or the table is
// never polled.
func (o *Outbox) PollColumn(info Info) string {
	by := o.Columns.ID
	switch {
	case info.Model.HasOrderColumn():
		by = OrderColumn
	case !info.Model.HasIntegerID():
		by = o.Columns.CreatedAt
	}

	if o.AfterPublish == checkpoint.Keep || !info.HasColumn(by) {
		return ""
	}
	return by
}

// MissingPollIndex returns a CREATE INDEX statement if the planner cannot read the pending rows in
// order from an existing index, and "" otherwise. The HOT layout needs no index.
func (o *Outbox) MissingPollIndex(ctx context.Context, conn *pgx.Conn, info Info) (missing string, err error) {
	by := o.PollColumn(info)
	if by == "" || info.Layout.HOT {
		return "", nil
	}

	pending := info.Model.PendingSQL("")
	column := postgres.Ident(by)

	// The statements are one transaction. The planner would scan a small table even if it has a suitable index.
	const settings = "SET LOCAL transaction_read_only = on; SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off; SET LOCAL enable_sort = off; "
	plan, err := postgres.QuerySimple(ctx, conn.PgConn(),
		settings+fmt.Sprintf("/* walrelay:index */ EXPLAIN (FORMAT JSON) SELECT * FROM %s WHERE %s ORDER BY %s LIMIT 1", o.Table.SQL(), pending, column))
	if err != nil {
		return "", fmt.Errorf("look for an index: %w", err)
	}
	if len(plan) > 0 && usesOrderedIndex([]byte(plan[0][0])) {
		return "", nil
	}

	how := "INDEX CONCURRENTLY"
	where := " WHERE " + pending
	if info.Kind == "p" { // partitioned tables do not support CONCURRENTLY
		how = "INDEX"
	}
	if pending == "true" {
		where = ""
	}

	return fmt.Sprintf("CREATE %s ON %s (%s)%s", how, o.Table.SQL(), column, where), nil
}

// usesOrderedIndex reports whether a JSON plan has no sequential scan, sort or filter.
func usesOrderedIndex(plan []byte) bool {
	type node struct {
		Type   string `json:"Node Type"`
		Filter string
		Plans  []node
	}
	var all []struct{ Plan node }
	if json.Unmarshal(plan, &all) != nil || len(all) == 0 {
		return false
	}

	var good func(n node) bool
	good = func(n node) bool {
		for _, below := range n.Plans {
			if !good(below) {
				return false
			}
		}
		return n.Filter == "" && n.Type != "Seq Scan" && !strings.HasSuffix(n.Type, "Sort")
	}

	return good(all[0].Plan)
}
