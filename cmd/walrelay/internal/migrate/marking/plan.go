// Package marking prepares an existing outbox for RELAY_AFTER_PUBLISH=mark while the application
// writes to it. It only adds columns, indexes and privileges: the relay marks the existing rows. It derives
// its steps from the catalog alone, so it can be repeated after any of them.
package marking

import (
	"fmt"
	"slices"
	"strings"

	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// orderDefault reads the clock instead of a sequence, which would change the writer's lastval().
const orderDefault = "(EXTRACT(epoch FROM pg_catalog.clock_timestamp()) OPERATOR(pg_catalog.*) 1000000)::bigint"

// Step is one unit of the migration. Its statements work with any search_path.
type Step struct {
	Title       string
	SQL         []string
	Transaction bool // the statements form one transaction, which can be retried after a lock timeout
}

// Plan is what remains to be done for a table.
type Plan struct {
	Steps       []Step
	Warning     string // what the steps can break; empty if they add no column or index
	Notes       []string
	PublishedAt string // the value for OUTBOX_COLUMN_PUBLISHED_AT
	DeletesRows bool   // the application may delete its rows, which polling would miss
}

// inputs is what the steps depend on.
type inputs struct {
	table       outbox.Table
	partitioned bool

	addPublishedAt string // the names of missing columns, or ""
	addCreatedAt   string
	addOrder       bool

	droppedMark error // addPublishedAt replaces a column in which a relay has marked rows

	indexes []index
	grants  []string
}

// index is an index that the table lacks.
type index struct {
	title      string
	name       string // quoted, without the schema
	definition string
	builds     []build
}

// build is the part of an index for one relation that holds rows.
type build struct {
	on       outbox.Table
	name     string
	leftover bool // an interrupted build has left an invalid index
}

func (in inputs) steps() (all []Step) {
	add := func(s Step) {
		if len(s.SQL) > 0 {
			all = append(all, s)
		}
	}
	add(in.columnsStep())

	for _, i := range in.indexes {
		add(i.buildStep())
		if in.partitioned { // CONCURRENTLY is not supported here, but PostgreSQL only attaches the indexes of the partitions
			add(in.locked("attach the indexes of the partitions", fmt.Sprintf("CREATE INDEX %s ON %s %s", i.name, in.table.SQL(), i.definition)))
		}
	}

	add(Step{Title: "grant the privileges for mark", SQL: in.grants, Transaction: true})
	if len(in.indexes) > 0 { // autovacuum does not notice new columns
		add(Step{Title: "update the planner's statistics", SQL: []string{"ANALYZE " + in.table.SQL()}})
	}

	return all
}

func (in inputs) locked(title string, statements ...string) Step {
	return Step{Title: title, SQL: append(postgres.LockBrieflySQL(in.table.SQL()), statements...), Transaction: true}
}

// newColumns returns the names of the columns to add.
func (in inputs) newColumns() []string {
	names := []string{in.addPublishedAt, in.addCreatedAt}
	if in.addOrder {
		names = append(names, table.OrderColumn)
	}
	return slices.DeleteFunc(names, func(name string) bool { return name == "" })
}

// columnsStep adds each column with at most a constant default, for which PostgreSQL does not rewrite the
// table, and then sets the default for new rows.
func (in inputs) columnsStep() Step {
	var sql []string
	alter := func(format string, args ...any) {
		sql = append(sql, "ALTER TABLE "+in.table.SQL()+" "+fmt.Sprintf(format, args...))
	}

	if in.addPublishedAt != "" {
		column := postgres.Ident(in.addPublishedAt)
		alter("ADD %s pg_catalog.timestamptz", column)
		sql = append(sql, fmt.Sprintf("COMMENT ON COLUMN %s.%s IS '%s'", in.table.SQL(), column, table.MarkComment))
	}

	if in.addCreatedAt != "" {
		alter("ADD %s pg_catalog.timestamptz", postgres.Ident(in.addCreatedAt))
		alter("ALTER %s SET DEFAULT pg_catalog.clock_timestamp()", postgres.Ident(in.addCreatedAt))
	}
	if in.addOrder { // nullable, because a writer that inserts whole rows supplies NULL
		alter("ADD %s bigint DEFAULT 0", table.OrderColumn)
		alter("ALTER %s SET DEFAULT %s", table.OrderColumn, orderDefault)
	}
	if len(sql) == 0 {
		return Step{}
	}

	return in.locked("add "+strings.Join(in.newColumns(), ", "), sql...)
}

func (in inputs) warning() string {
	const generated = "A tool that generates migrations from your models, such as Alembic or Prisma, drops what they lack: " +
		"make it ignore the new columns and indexes (docs/events/frameworks.md#other-migration-tools)."
	switch {
	case len(in.newColumns()) > 0:
	case len(in.indexes) > 0:
		return generated
	default:
		return ""
	}

	text := fmt.Sprintf("Table %s gets new columns: %s. A logical subscriber of the table stops until it has them too. COPY without a column list "+
		"fails, and a statement that was prepared with * must be prepared again. %s", in.table, strings.Join(in.newColumns(), ", "), generated)
	if in.droppedMark != nil {
		return fmt.Sprintf("Warning: %v. %s", in.droppedMark, text)
	}
	return text
}

func (i index) buildStep() Step {
	s := Step{Title: i.title}
	for _, b := range i.builds {
		if b.leftover {
			s.SQL = append(s.SQL, "DROP INDEX CONCURRENTLY IF EXISTS "+outbox.Table{Schema: b.on.Schema, Name: b.name}.SQL())
		}
		s.SQL = append(s.SQL, fmt.Sprintf("CREATE INDEX CONCURRENTLY %s ON %s %s", postgres.Ident(b.name), b.on.SQL(), i.definition))
	}
	return s
}

// Script returns the steps as SQL for another migration tool.
func (p Plan) Script() string {
	if len(p.Steps) == 0 {
		return "-- Nothing is missing: the table is prepared for RELAY_AFTER_PUBLISH=mark.\n"
	}

	text := "-- Run these statements in order, without an enclosing transaction, and stop at the first error.\n"
	for _, s := range p.Steps {
		text += "\n-- " + strings.Join(strings.Fields(s.Title), " ") + "\n" + strings.Join(s.statements(), ";\n") + ";\n"
	}
	return text
}

func (s Step) statements() []string {
	if s.Transaction { // Liquibase would take BEGIN for the start of a block, and stop splitting the script
		return slices.Concat([]string{"START TRANSACTION"}, s.SQL, []string{"COMMIT"})
	}
	return s.SQL
}
