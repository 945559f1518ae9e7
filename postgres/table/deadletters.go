package table

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/deadletter/writesql"
)

// Attribute is a pg_attribute row of the outbox or its dead-letter table.
type Attribute struct {
	outbox  bool
	number  int // attnum, which survives a rename and is never reused
	Name    string
	OID     uint32 // type, or the base type of a domain
	Type    string // SQL name of the type
	Dropped bool
}

// ReadAttributes returns the columns of both tables in attnum order.
func (o *Outbox) ReadAttributes(ctx context.Context, conn *pgx.Conn) (table, deadLetters []Attribute, err error) {
	return o.QueueAttributes(ctx, postgres.NewBatch(conn))()
}

// QueueAttributes is ReadAttributes in a batch.
func (o *Outbox) QueueAttributes(ctx context.Context, b *postgres.Batch) func() ([]Attribute, []Attribute, error) {
	rows := b.Query(ctx, `/* walrelay:letter-columns */
SELECT (a.attrelid = to_regclass($1)) IS TRUE, a.attnum::int, a.attname::text,
       coalesce((WITH RECURSIVE base (type, next) AS (SELECT t.oid, t.typbasetype
                   UNION ALL SELECT n.oid, n.typbasetype FROM base JOIN pg_type n ON n.oid = base.next)
                 SELECT type FROM base WHERE next = 0), 0),
       coalesce(format_type(t.oid, a.atttypmod), ''), a.attisdropped
FROM pg_attribute a LEFT JOIN pg_type t ON t.oid = a.atttypid WHERE a.attrelid IN (to_regclass($1), to_regclass($2)) AND a.attnum > 0 ORDER BY a.attnum`,
		o.Table.SQL(), o.Table.DeadLetters().SQL())

	return func() (table, deadLetters []Attribute, err error) {
		var a Attribute
		err = rows.ForEach([]any{&a.outbox, &a.number, &a.Name, &a.OID, &a.Type, &a.Dropped}, func() error {
			if a.outbox {
				table = append(table, a)
			} else {
				deadLetters = append(deadLetters, a)
			}
			return nil
		})
		if err != nil {
			err = fmt.Errorf("read the columns of %s: %w", o.Table.DeadLetters(), err)
		}
		return table, deadLetters, err
	}
}

// DeadLetterNameTaken reports whether the columns that were read for the dead-letter table are those of another table.
func DeadLetterNameTaken(deadLetters []Attribute) bool {
	return len(deadLetters) > 0 && !slices.ContainsFunc(deadLetters, func(l Attribute) bool { return l.Name == writesql.ReasonColumn })
}

// NameTakenError reports that the service has a table with the name of the dead-letter table.
func (o *Outbox) NameTakenError() error {
	return &postgres.FatalError{
		Reason: fmt.Sprintf("%s is not walrelay's dead-letter table, because it has no column %s", o.Table.DeadLetters(), writesql.ReasonColumn),
		Remedy: "once your service no longer has a table of that name, run " + o.Command("migrate up") +
			" and apply the output of " + o.Command("migrate role") + ", " + RoleNameAdvice,
	}
}

// MatchColumns maps the name of each outbox column to its dead-letter column.
//
// The dead-letter table starts with the columns that the outbox had at its creation, in the same
// order. A column that was renamed since is therefore matched by position, unless a matching name
// contradicts that. Positions are tried with and without dropped columns, because the drop may have
// preceded the creation. If neither fits, for example in a recreated outbox, only names are
// matched.
func MatchColumns(table, deadLetters []Attribute) map[string]Attribute {
	named := map[string]Attribute{}
	copied := len(deadLetters)
	for i, l := range deadLetters {
		if l.Name == "letter" {
			copied = i
		}
		if !l.Dropped {
			named[l.Name] = l
		}
	}

	left := slices.DeleteFunc(slices.Clone(table), func(a Attribute) bool { return a.Dropped })
	pairs := map[string]Attribute{}
	for _, a := range left {
		if l, ok := named[a.Name]; ok && !strings.HasPrefix(a.Name, "letter_") && a.Name != "letter" {
			pairs[a.Name] = l
		}
	}

positions:
	for _, order := range [][]Attribute{table, left} {
		if len(order) < copied {
			continue
		}

		renamed := map[string]Attribute{}
		for i, l := range deadLetters[:copied] {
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

// addedColumns returns the columns that the outbox has gained since its dead-letter table was created.
func addedColumns(all, deadLetters []Attribute) (added []string) {
	if !slices.ContainsFunc(deadLetters, func(l Attribute) bool { return l.Name == "letter" }) {
		return nil
	}

	pairs := MatchColumns(all, deadLetters)
	for _, a := range all {
		if _, paired := pairs[a.Name]; !paired && !a.Dropped {
			added = append(added, a.Name)
		}
	}
	return added
}
