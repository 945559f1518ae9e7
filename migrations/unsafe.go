package migrations

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
	"walrelay/postgres"
)

// unsafeBody matches the bodies that the releases up to 0.4.0 generated. They declare a variable of
// an unqualified type, and those with an anyelement argument also cast it as their owner. The first
// release's inbox does neither. The second half tells our functions from others of the same name.
const unsafeBody = `\n  (fault|problem|event_ref) text( :=|;).*errcode = '22023', message = `

// unsafeInstallation lists the installed functions that Up replaces even without Options.Functions.
type unsafeInstallation struct {
	append, inbox bool
	emit          Emitter   // zero unless outbox_emit is unsafe
	columns       *[]string // those that outbox_append writes; a pointer, so that Options stays comparable
}

func (u unsafeInstallation) has(m Migration) bool {
	return m.Name == appendName && u.append || m.Name == inboxName && u.inbox || m.Name == emitName && u.emit != Emitter{}
}

// UnsafeFunctions returns the names of the installed functions of the table, and of the inbox in its
// schema, with which a caller can run its own code as their owner. Up replaces them.
func UnsafeFunctions(ctx context.Context, conn *pgx.Conn, table outbox.Table) ([]string, error) {
	names := slices.Concat(functionNames(table, appendName), functionNames(table, emitName), functionNames(table, inboxName))
	overloads, err := unsafeOverloads(ctx, conn, table.Schema, names)
	return slices.DeleteFunc(names, func(name string) bool {
		return !slices.ContainsFunc(overloads, func(o overload) bool { return o.Name == name })
	}), err
}

type overload struct{ Name, Signature string }

func unsafeOverloads(ctx context.Context, conn *pgx.Conn, schema string, names []string) ([]overload, error) {
	rows, _ := conn.Query(ctx, `select p.proname, pg_catalog.format('%I.%I(%s)', n.nspname, p.proname, pg_catalog.oidvectortypes(p.proargtypes))
		from pg_catalog.pg_proc p join pg_catalog.pg_namespace n on n.oid operator(pg_catalog.=) p.pronamespace
		where n.nspname operator(pg_catalog.=) $1 and p.proname operator(pg_catalog.=) any ($2)
			and p.prosecdef and p.prosrc operator(pg_catalog.~) $3 order by p.oid`, schema, names, unsafeBody)
	all, err := pgx.CollectRows(rows, pgx.RowToStructByPos[overload])
	if err != nil {
		return nil, fmt.Errorf("look up the functions in schema %s: %w", postgres.Ident(schema), err)
	}
	return all, nil
}

// findUnsafe returns o with the unsafe functions that are installed.
func (o Options) findUnsafe(ctx context.Context, conn *pgx.Conn) (Options, error) {
	names, err := UnsafeFunctions(ctx, conn, o.Table)
	if err != nil {
		return o, err
	}
	if len(names) == 0 {
		return o, nil
	}

	unsafe := func(migration string) bool {
		return slices.ContainsFunc(functionNames(o.Table, migration), func(name string) bool { return slices.Contains(names, name) })
	}
	columns, err := appendedColumns(ctx, conn, o.Table)
	o.unsafe = unsafeInstallation{append: unsafe(appendName), inbox: unsafe(inboxName), columns: &columns}
	if err != nil {
		return o, err
	}
	if !unsafe(emitName) {
		return o, nil
	}

	emitters, err := Emitters(ctx, conn, o.Table)
	if len(emitters) > 0 {
		o.unsafe.emit = emitters[0]
	}

	return o, err
}

// checkReplacement checks the result of a migration that replaces unsafe functions, before it commits.
func checkReplacement(ctx context.Context, conn *pgx.Conn, o Options, m Migration) error {
	// An overload for an earlier type of the event id is not replaced.
	remaining, err := unsafeOverloads(ctx, conn, o.Table.Schema, functionNames(o.Table, m.Name))
	if err != nil {
		return err
	}

	if len(remaining) > 0 {
		var signatures []string
		for _, r := range remaining {
			signatures = append(signatures, r.Signature)
		}
		return fmt.Errorf("unsafe functions do not match the table and cannot be replaced: check the OUTBOX_COLUMN_* settings, or run:%s",
			postgres.ShowSQL("DROP FUNCTION %s", strings.Join(signatures, ", ")))
	}

	if m.Name != appendName || o.Functions {
		return nil
	}

	// A plain "migrate up" may run without the relay's settings. Without OUTBOX_PENDING, for example,
	// the new functions would write rows that are never published.
	after, err := appendedColumns(ctx, conn, o.Table)
	lost := slices.DeleteFunc(slices.Clone(*o.unsafe.columns), func(column string) bool { return slices.Contains(after, column) })
	if err != nil {
		return err
	}
	if len(lost) == 0 {
		return nil
	}

	return fmt.Errorf("the installed functions are unsafe, but with these settings their replacements would not write %s: "+
		"use the relay's OUTBOX_* settings, or add --functions if the change is intended", strings.Join(lost, ", "))
}

// appendedColumns returns the quoted columns that the INSERT of the installed outbox_append lists.
func appendedColumns(ctx context.Context, conn *pgx.Conn, table outbox.Table) ([]string, error) {
	rows, _ := conn.Query(ctx, `select distinct pg_catalog.quote_ident(a.attname)
		from pg_catalog.pg_class t join pg_catalog.pg_attribute a on a.attrelid operator(pg_catalog.=) t.oid
			join pg_catalog.pg_proc p on p.pronamespace operator(pg_catalog.=) t.relnamespace,
			pg_catalog.regexp_match(p.prosrc, '\n  insert into .*? \((.*?)\) values \(') list
		where t.oid operator(pg_catalog.=) pg_catalog.to_regclass($1) and p.proname operator(pg_catalog.=) $2
			and pg_catalog.quote_ident(a.attname) operator(pg_catalog.=) any (pg_catalog.string_to_array(list[1], ', '))
		order by 1`, table.SQL(), functionNames(table, appendName)[0])

	columns, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return nil, fmt.Errorf("look up the columns that the functions write: %w", err)
	}

	return columns, nil
}
