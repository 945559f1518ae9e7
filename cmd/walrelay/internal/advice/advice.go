// Package advice examines how well a table suits the relay, for walrelay doctor and walrelay inspect.
package advice

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/table"
)

// Ordering explains how to give polling an exact insertion order.
type Ordering struct {
	Warning  string   `json:"warning"`
	Then     string   `json:"then"`
	Settings []string `json:"settings"` // NAME=value; the order column needs none
}

// Order returns nil if the row id or the order column gives the insertion order. It also does so if the warnings
// of a Sample show that the inserts are out of order, because an order column would make polling follow them.
func Order(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, sampled []Warning) (*Ordering, error) {
	if slices.ContainsFunc(sampled, func(w Warning) bool { return w.Check == orderCheck }) {
		return nil, nil
	}

	why, err := o.WhyUnordered(ctx, conn, info)
	if err != nil {
		return nil, err
	}
	if why == "" {
		return nullOrder(ctx, conn, o, info)
	}

	return &Ordering{
		Warning: fmt.Sprintf("polling cannot always keep insertion order in %s, because %s. Streaming keeps commit order", o.Table, why),
		Then: "run walrelay migrate mark as the table's owner, which adds an order column without rewriting the table; " +
			"but if your ORM sorts a transaction's inserts by their key, as EF Core does, first give its entity an identity column as the key",
		Settings: []string{},
	}, nil
}

func nullOrder(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) (*Ordering, error) {
	if found, err := o.HasNullOrder(ctx, conn, info); !found {
		return nil, err
	}

	return &Ordering{
		Warning: fmt.Sprintf("some rows of %s have NULL in %s, so polling publishes them after all others. Streaming keeps commit order",
			o.Table, table.OrderColumn),
		Then:     "make every writer omit that column from its INSERT, so that the default applies",
		Settings: []string{},
	}, nil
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

// fullIdentitySQL builds the statements that reset an unneeded REPLICA IDENTITY FULL in table $1 or its partitions, which
// do not inherit it. CASE keeps other tables from paying for pg_publication_tables, which can list the whole database.
const fullIdentitySQL = `/* walrelay:full-identity */
WITH family AS (
  SELECT c.oid, n.nspname, c.relname, c.relkind, c.relreplident FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
  WHERE c.oid = ANY (ARRAY(SELECT relid::oid FROM pg_partition_tree($1::oid::regclass)) || $1::oid))
SELECT CASE WHEN count(*) = 0 OR EXISTS (SELECT FROM pg_publication_tables p JOIN family ON nspname = p.schemaname AND relname = p.tablename
                                        WHERE p.pubname = ANY (ARRAY(SELECT pubname FROM pg_publication WHERE pubupdate OR pubdelete)))
       THEN '' ELSE string_agg(format('ALTER TABLE %I.%I REPLICA IDENTITY DEFAULT', nspname, relname), '; ' ORDER BY relname) END
FROM family f WHERE relkind = 'r' AND relreplident = 'f' AND EXISTS (SELECT FROM pg_index WHERE indrelid = f.oid AND indisprimary)
  AND coalesce(current_setting('effective_wal_level', true), current_setting('wal_level')) = 'logical'`

// FullIdentity returns a warning and its fix if marking or deleting a row writes the whole old row to the WAL, although
// no publication needs it. It returns "" otherwise, and if the catalog cannot be read.
func FullIdentity(ctx context.Context, conn *pgx.Conn, table uint32) (warning, fix string) {
	var sql string
	if err := postgres.Query(ctx, conn, fullIdentitySQL, table).Scan(&sql); err != nil || sql == "" {
		return "", ""
	}

	return "REPLICA IDENTITY FULL writes an event's payload to the WAL again whenever its row is marked or deleted, " +
			"although no publication sends the table's updates or deletes",
		"if no plugin such as wal2json reads the old values, run" + postgres.ShowSQL("%s", sql)
}
