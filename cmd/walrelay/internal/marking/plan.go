// Package marking prepares an existing outbox for RELAY_AFTER_PUBLISH=mark while the application
// writes to it. It derives its steps from the catalog alone, so it can be repeated after any of them.
package marking

import (
	"fmt"
	"strings"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/table"
	"walrelay/outbox"
)

const (
	// stagedColumn is the name of published_at until the slot has passed all rows that predate it. These
	// get a time without being updated, and a relay must not take one that it has yet to publish for published.
	stagedColumn = "walrelay_staged"

	// markComment tells the published_at column of an earlier run from one of the application.
	markComment = "When walrelay published the row"

	catchUpSeconds = 120
)

// Step is one unit of the migration. Its statements work with any search_path.
type Step struct {
	Title       string
	SQL         []string
	Transaction bool // the statements form one transaction, which can be retried after a lock timeout

	awaitsSlots bool
}

// Plan is what remains to be done for a table.
type Plan struct {
	Steps       []Step
	Notes       []string
	PublishedAt string // the value for OUTBOX_COLUMN_PUBLISHED_AT
	DeletesRows bool   // the application may delete its rows, which polling would miss
}

// facts is what the steps depend on.
type facts struct {
	table       outbox.Table
	owner       string // quoted
	partitioned bool
	slots       []string // if set, the existing rows count as published once these slots have passed them

	addPublishedAt string // the names of missing columns, or ""
	addCreatedAt   string
	addOrder       bool
	staged         bool // the stagedColumn exists

	indexes []index
	narrow  []string // see slot.Manager.NarrowSQL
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

func (f facts) steps() (all []Step) {
	add := func(s Step) {
		if len(s.SQL) > 0 {
			all = append(all, s)
		}
	}
	add(f.columnsStep())
	if f.addPublishedAt != "" && len(f.slots) > 0 {
		add(Step{Title: "wait until the existing rows are published", SQL: []string{awaitSlotsSQL(f.slots)}, awaitsSlots: true})
		add(f.locked("mark the existing rows as published",
			fmt.Sprintf("ALTER TABLE %s RENAME %s TO %s", f.table.SQL(), stagedColumn, postgres.Ident(f.addPublishedAt))))
	}
	for _, i := range f.indexes {
		add(i.buildStep())
		if f.partitioned { // CONCURRENTLY is not supported here, but PostgreSQL only attaches the indexes of the partitions
			add(f.locked("attach the indexes of the partitions", fmt.Sprintf("CREATE INDEX %s ON %s %s", i.name, f.table.SQL(), i.definition)))
		}
	}
	add(Step{Title: "restrict the publication to inserts into the outbox", SQL: f.narrow, Transaction: true})
	add(Step{Title: "grant the privileges for mark", SQL: f.grants, Transaction: true})
	if len(f.indexes) > 0 { // autovacuum does not notice new columns
		add(Step{Title: "update the planner's statistics", SQL: []string{"ANALYZE " + f.table.SQL()}})
	}
	return all
}

func (f facts) locked(title string, statements ...string) Step {
	return Step{Title: title, SQL: append(postgres.LockBrieflySQL(f.table.SQL()), statements...), Transaction: true}
}

// columnsStep adds each column with a default that PostgreSQL stores in the catalog instead of rewriting
// the table, and then sets the default for new rows.
func (f facts) columnsStep() Step {
	var names, sql []string
	alter := func(format string, args ...any) {
		sql = append(sql, "ALTER TABLE "+f.table.SQL()+" "+fmt.Sprintf(format, args...))
	}
	if f.staged && len(f.slots) == 0 { // the relay has left keep since, so its times may be wrong
		alter("DROP %s", stagedColumn)
	}
	if f.addPublishedAt != "" && (!f.staged || len(f.slots) == 0) {
		names = append(names, f.addPublishedAt)
		column := postgres.Ident(f.addPublishedAt)
		if len(f.slots) > 0 {
			column = stagedColumn
			alter("ADD %s pg_catalog.timestamptz DEFAULT pg_catalog.now()", column)
			alter("ALTER %s DROP DEFAULT", column)
		} else {
			alter("ADD %s pg_catalog.timestamptz", column)
		}
		sql = append(sql, fmt.Sprintf("COMMENT ON COLUMN %s.%s IS '%s'", f.table.SQL(), column, markComment))
	}
	if f.addCreatedAt != "" {
		names = append(names, f.addCreatedAt)
		alter("ADD %s pg_catalog.timestamptz", postgres.Ident(f.addCreatedAt))
		alter("ALTER %s SET DEFAULT pg_catalog.clock_timestamp()", postgres.Ident(f.addCreatedAt))
	}
	if f.addOrder {
		names = append(names, table.OrderColumn)
		alter("ADD %s bigint NOT NULL DEFAULT 0", table.OrderColumn)
		sql = append(sql, f.numberRowsSQL()...)
	}
	if len(sql) == 0 {
		return Step{}
	}
	return f.locked("add "+strings.Join(names, ", "), sql...)
}

// numberRowsSQL makes the order column number new rows, without a further privilege for their writers.
func (f facts) numberRowsSQL() []string {
	alter := fmt.Sprintf("ALTER TABLE %s ALTER %s ", f.table.SQL(), table.OrderColumn)
	if !f.partitioned {
		return []string{alter + "DROP DEFAULT", alter + "ADD GENERATED ALWAYS AS IDENTITY"}
	}
	// Before PostgreSQL 17, an identity does not apply to rows that are inserted directly into a partition.
	sequence := outbox.Table{Schema: f.table.Schema, Name: objectName(f.table.Name, "_"+table.OrderColumn+"_seq")}.SQL()
	return []string{
		"CREATE SEQUENCE " + sequence,
		"ALTER SEQUENCE " + sequence + " OWNER TO " + f.owner,
		fmt.Sprintf("ALTER SEQUENCE %s OWNED BY %s.%s", sequence, f.table.SQL(), table.OrderColumn),
		"GRANT USAGE ON SEQUENCE " + sequence + " TO PUBLIC",
		alter + "SET DEFAULT pg_catalog.nextval(" + postgres.Literal(sequence) + ")",
	}
}

func (i index) buildStep() Step {
	s := Step{Title: i.title}
	for _, b := range i.builds {
		if b.leftover {
			s.SQL = append(s.SQL, "DROP INDEX CONCURRENTLY "+outbox.Table{Schema: b.on.Schema, Name: b.name}.SQL())
		}
		s.SQL = append(s.SQL, fmt.Sprintf("CREATE INDEX CONCURRENTLY %s ON %s %s", postgres.Ident(b.name), b.on.SQL(), i.definition))
	}
	return s
}

// awaitSlotsSQL returns a statement that waits until all slots have confirmed the present LSN.
func awaitSlotsSQL(slots []string) string {
	var names []string
	for _, name := range slots {
		names = append(names, postgres.Literal(name))
	}
	return postgres.DoBlock(fmt.Sprintf(`
DECLARE written pg_catalog.pg_lsn := pg_catalog.pg_current_wal_lsn();
BEGIN
  FOR attempt IN 1..%d LOOP
    PERFORM FROM pg_catalog.pg_replication_slots
    WHERE slot_name OPERATOR(pg_catalog.=) ANY (ARRAY[%s]::pg_catalog.name[]) AND confirmed_flush_lsn OPERATOR(pg_catalog.>=) written
    HAVING pg_catalog.count(*) OPERATOR(pg_catalog.=) %d;
    IF FOUND THEN RETURN; END IF;
    PERFORM pg_catalog.pg_sleep(0.1);
  END LOOP;
  RAISE 'the relay has not published the existing rows yet: start it with keep, let it catch up, and try again';
END`, 10*catchUpSeconds, strings.Join(names, ", "), len(slots)))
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
	if s.Transaction {
		return append(append([]string{"BEGIN"}, s.SQL...), "COMMIT")
	}
	return s.SQL
}
