package deadletter

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/conn/postgres"
)

// attribute is a pg_attribute row of the outbox or its dead-letter table.
type attribute struct {
	Outbox  bool
	Number  int // attnum, which survives a rename and is never reused
	Name    string
	OID     uint32 // type, or the base type of a domain
	Type    string // SQL name of the type
	Dropped bool
}

// readAttributes returns the columns of both tables in attnum order.
func (d Store) readAttributes(ctx context.Context, conn *pgx.Conn) (table, letters []attribute, err error) {
	rows := postgres.Query(ctx, conn, `/* walrelay:letter-columns */
SELECT a.attrelid = to_regclass($1), a.attnum::int, a.attname::text,
       coalesce((WITH RECURSIVE base (type, next) AS (SELECT t.oid, t.typbasetype
                   UNION ALL SELECT n.oid, n.typbasetype FROM base JOIN pg_type n ON n.oid = base.next)
                 SELECT type FROM base WHERE next = 0), 0),
       coalesce(format_type(t.oid, a.atttypmod), ''), a.attisdropped
FROM pg_attribute a LEFT JOIN pg_type t ON t.oid = a.atttypid WHERE a.attrelid IN (to_regclass($1), to_regclass($2)) AND a.attnum > 0 ORDER BY a.attnum`,
		d.outbox.Table.SQL(), d.outbox.Table.DeadLetters().SQL())
	var a attribute
	err = rows.ForEach([]any{&a.Outbox, &a.Number, &a.Name, &a.OID, &a.Type, &a.Dropped}, func() error {
		if a.Outbox {
			table = append(table, a)
		} else {
			letters = append(letters, a)
		}
		return nil
	})
	if err != nil {
		err = fmt.Errorf("read the columns of %s: %w", d.outbox.Table.DeadLetters(), err)
	}
	return table, letters, err
}

// matchColumns maps the name of each outbox column to its dead-letter column.
//
// The dead-letter table starts with the columns that the outbox had at its creation, in the same
// order. A column that was renamed since is therefore matched by position, unless a matching name
// contradicts that. Positions are tried with and without dropped columns, because the drop may have
// preceded the creation. If neither fits, for example in a recreated outbox, only names are
// matched.
func matchColumns(table, letters []attribute) map[string]attribute {
	named, copied := map[string]attribute{}, len(letters)
	for i, l := range letters {
		if l.Name == "letter" {
			copied = i
		}
		if !l.Dropped {
			named[l.Name] = l
		}
	}
	left := slices.DeleteFunc(slices.Clone(table), func(a attribute) bool { return a.Dropped })
	pairs := map[string]attribute{}
	for _, a := range left {
		if l, ok := named[a.Name]; ok && !strings.HasPrefix(a.Name, "letter_") && a.Name != "letter" {
			pairs[a.Name] = l
		}
	}
positions:
	for _, order := range [][]attribute{table, left} {
		if len(order) < copied {
			continue
		}
		renamed := map[string]attribute{}
		for i, l := range letters[:copied] {
			a := order[i]
			if _, same := pairs[l.Name]; same && !l.Dropped && (a.Dropped || a.Name != l.Name) {
				continue positions
			}
			if _, known := pairs[a.Name]; !known && !a.Dropped && !l.Dropped {
				renamed[a.Name] = l
			}
		}
		maps.Copy(pairs, renamed)
		break
	}
	return pairs
}
