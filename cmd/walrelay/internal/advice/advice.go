// Package advice examines how well a table suits polling, for walrelay doctor and walrelay inspect.
package advice

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/state"
	"walrelay/internal/store/table"
)

// Ordering explains how to give polling an exact insertion order.
type Ordering struct {
	Warning  string   `json:"warning"`
	SQL      string   `json:"sql,omitempty"` // empty if a suitable column exists
	Then     string   `json:"then"`
	Settings []string `json:"settings"` // NAME=value
}

// Order returns nil if the row id gives the insertion order, or the table is never polled.
func Order(ctx context.Context, conn *pgx.Conn, o *table.Outbox, v table.Info) (*Ordering, error) {
	if v.Model.HasIntegerID() || o.AfterPublish == checkpoint.Keep {
		return nil, nil
	}
	var column string
	var indexed bool
	err := postgres.Prepared(ctx, conn, `/* walrelay:sequence-column */
SELECT coalesce(s.attname::text, ''), coalesce(s.indexed, false) FROM (SELECT) one LEFT JOIN (
  SELECT a.attname, EXISTS (SELECT FROM pg_index i WHERE i.indrelid = $1 AND i.indkey[0] = a.attnum AND i.indisvalid AND i.indpred IS NULL) AS indexed
  FROM pg_attribute a LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
  WHERE a.attrelid = $1 AND NOT a.attisdropped AND a.attnotnull AND a.atttypid IN ('int4'::regtype, 'int8'::regtype)
    AND (a.attidentity <> '' OR pg_get_expr(d.adbin, d.adrelid) LIKE 'nextval(%') ORDER BY a.attnum LIMIT 1) s ON true`, v.TableOID).Scan(&column, &indexed)
	if err != nil {
		return nil, fmt.Errorf("look for a sequence column: %w", err)
	}
	a := &Ordering{
		Warning: fmt.Sprintf("polling cannot always keep insertion order in %s, because row id %q is not a sequence: "+
			"savepoints, multi-row INSERTs and updates of pending rows can reorder events. Streaming keeps commit order", o.Table, o.Columns.ID),
		Then: fmt.Sprintf("once no older row is pending or dead-lettered, stop the relay and drop the empty table %s if it exists (it is keyed by row id). "+
			"Then run walrelay migrate up, walrelay migrate role and the relay with these settings", o.Table.DeadLetters()),
	}
	name := o.Table.SQL()
	switch {
	case column == "":
		for column = "row_id"; v.HasColumn(column); {
			column = "row_" + column
		}
		a.Warning += ". Adding a sequence column rewrites the table under an exclusive lock and numbers existing rows in physical order"
		a.SQL = fmt.Sprintf("ALTER TABLE %s ADD COLUMN %s bigint GENERATED ALWAYS AS IDENTITY UNIQUE", name, column)
		if v.Kind == "p" {
			// Before PostgreSQL 17 an identity column cannot be added to a table with partitions.
			a.SQL = fmt.Sprintf("ALTER TABLE %[1]s ADD COLUMN %[2]s bigserial; CREATE INDEX ON %[1]s (%[2]s)", name, column)
			a.Warning += ". Writers need USAGE on the new sequence: grant it in the same transaction"
		}
	case !indexed && v.Kind == "p":
		a.SQL = fmt.Sprintf("CREATE INDEX ON %s (%s)", name, postgres.Ident(column))
	case !indexed:
		a.SQL = fmt.Sprintf("CREATE UNIQUE INDEX CONCURRENTLY ON %s (%s)", name, postgres.Ident(column))
	}
	a.Settings = []string{"OUTBOX_COLUMN_ID=" + column}
	if o.Columns.EventID == decoder.None { // consumers must keep seeing the same event ids
		a.Settings = append(a.Settings, "OUTBOX_COLUMN_EVENT_ID="+o.Columns.ID)
	}
	return a, nil
}

// Deletes returns a warning if the table's statistics show that most rows are deleted without
// being marked. They do not show who deleted a row, so it returns "" if the relay may have done so.
func Deletes(ctx context.Context, conn *pgx.Conn, o *table.Outbox, v table.Info) (string, error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()
	if moves, err := markMovesRows(ctx, conn, o, v); moves || err != nil {
		return "", err
	}
	var inserted, updated, deleted int64
	err := conn.QueryRow(ctx, `/* walrelay:write-statistics */
SELECT coalesce(sum(n_tup_ins), 0)::bigint, coalesce(sum(n_tup_upd), 0)::bigint, coalesce(sum(n_tup_del), 0)::bigint
FROM pg_stat_user_tables WHERE relid = $1 OR relid IN (SELECT relid FROM pg_partition_tree($1::oid::regclass))`, v.TableOID).Scan(&inserted, &updated, &deleted)
	if err != nil {
		return "", fmt.Errorf("read the statistics of %s: %w", o.Table, err)
	}
	if deleted <= 2*updated || 2*deleted < inserted {
		return "", nil
	}
	if o.AfterPublish == checkpoint.Delete && state.For(o).HadLeader(ctx, conn, v) {
		return "", nil
	}
	return fmt.Sprintf("PostgreSQL counts %d inserts and %d deletes in %s. If the application deletes its rows before they are published, "+
		"as is common with Debezium, polling never sees them and the events are lost: use RELAY_MODE=wal", inserted, deleted, o.Table), nil
}

// NotifyTrigger is an application's own insert trigger that sends NOTIFY.
type NotifyTrigger struct {
	Name    string
	Channel string // empty if the function computes it
}

// FindNotifyTrigger returns the application's enabled NOTIFY trigger. It returns nil if there is
// none, or if the table has the walrelay_notify trigger.
func FindNotifyTrigger(ctx context.Context, conn *pgx.Conn, table uint32) (*NotifyTrigger, error) {
	// Bit 4 of tgtype is INSERT (pg_trigger.h).
	rows := postgres.Prepared(ctx, conn, `/* walrelay:notify-triggers */
SELECT t.tgname::text, p.prosrc FROM pg_trigger t JOIN pg_proc p ON p.oid = t.tgfoid
WHERE t.tgrelid = $1 AND NOT t.tgisinternal AND t.tgenabled IN ('O', 'A') AND t.tgtype::int & 4 <> 0 ORDER BY 1`, table)
	var found *NotifyTrigger
	var name, source string
	var installed bool
	err := rows.ForEach([]any{&name, &source}, func() error {
		installed = installed || name == "walrelay_notify"
		m := notifyCall.FindStringSubmatch(sqlComment.ReplaceAllString(source, " "))
		if m != nil && (found == nil || found.Channel == "") {
			found = &NotifyTrigger{name, cmp.Or(m[1], m[2], strings.ToLower(m[3]))}
		}
		return nil
	})
	switch {
	case err != nil:
		return nil, fmt.Errorf("look for a NOTIFY trigger: %w", err)
	case installed:
		return nil, nil
	}
	return found, nil
}

var (
	// notifyCall captures a constant channel: pg_notify('name', …), NOTIFY "name" or NOTIFY name.
	notifyCall = regexp.MustCompile(`(?i)\bpg_notify\s*\(\s*(?:'([^']+)'(?:::text)?\s*,)?|\bnotify\s+(?:"([^"]+)"|(\w+))\s*[,;]`)
	sqlComment = regexp.MustCompile(`--.*|(?s:/\*.*?\*/)`)
)
