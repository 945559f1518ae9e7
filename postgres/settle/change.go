package settle

import (
	"fmt"
	"strings"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/searchpath"
)

// ProbeSQL returns the change that a Settler makes, for the rows that an SQL condition selects, whether or not they are
// pending. The condition may end in ORDER BY and LIMIT. The statement returns a row for each row that it changes, and
// belongs after setup, in a transaction that is rolled back.
func (t Target) ProbeSQL(condition string) (setup, statement string) {
	t.Open = func(string) string { return "true" }
	t.Generation = ""

	id, secondary := t.inputTypes()
	wanted := fmt.Sprintf("select id::%s, event_id::%s, row_number() over () as n from (select %s, %s from %s where %s for update skip locked) r (id, event_id)",
		id, secondary, postgres.Ident(t.Keys.ID.Name), postgres.Ident(t.Keys.SecondaryKey.Name), t.Table.SQL(), condition)
	change := t.expand(t.changeSQL("{wanted}", "wanted", "", "true"), "{wanted}", wanted)
	return fmt.Sprintf("set local row_security = %t", t.Policies), searchpath.WithUserPath("/* walrelay:trial */ " + change + " select from touched")
}

// changeSQL returns the WITH clause of settleSQL, which makes the change. The SQL condition allowed can veto it.
func (t Target) changeSQL(wanted, ready, deadLetters, allowed string) string {
	unsettled := t.unsettledSQL(deadLetters)
	if t.RequireUnique { // a scalar subquery fails if it returns more than one row
		unsettled += " and (select true from {table} o where {same} and case when " + t.Open("o") + " then true end) is not false"
	}

	return `
		with wanted as (
			` + wanted + `
		), ` + deadLetters + `locked as materialized (
			select w.n, l.* from ` + ready + ` w cross join lateral (
				select o.tableoid as part, o.ctid as tuple, o.xmin as writer from {table} o
				where {same}{days} ` + unsettled + `
				for update skip locked
			) l
		), available as materialized (
			select l.n from locked l
			where age(l.writer) > (select age(pg_snapshot_xmin(pg_current_snapshot())::xid))
			   or exists (select from {table} o where o.ctid = l.tuple and o.tableoid = l.part{days} offset 0)
		), touched as (
			` + t.commandSQL() + `
			where o.ctid = any (array(select tuple from locked)){days}{guard}
			  and ((o.tableoid, o.ctid) in (select part, tuple from locked)) is true
			  and ` + allowed + `
			returning o.{id} as id, o.{event_id} as event_id
		)`
}

// commandSQL returns the start of the UPDATE or DELETE of table row o.
func (t Target) commandSQL() string {
	switch t.After {
	case checkpoint.Mark:
		return "update {table} o set " + t.Mark
	case checkpoint.Delete:
		return "delete from {table} o"
	}
	panic("checkpoint: " + string(t.After) + " settles nothing")
}

// unsettledSQL returns an SQL conjunct, starting with AND, that excludes table row o if the statement must leave it alone.
func (t Target) unsettledSQL(deadLetters string) string {
	if !t.skipsMarked(deadLetters) {
		return ""
	}

	// CASE hides the condition from the planner. It could otherwise choose the partial polling
	// index and scan the whole backlog for each row.
	return "and case when " + t.Open("o") + " then true end"
}

// skipsMarked reports whether the statement leaves a marked row alone. A published row is deleted even if it is marked. A
// marked row that was to be dead-lettered gets no dead letter, so the statement must report it, or its key would stay blocked.
func (t Target) skipsMarked(deadLetters string) bool {
	return t.After == checkpoint.Mark || deadLetters != ""
}

// expand replaces the placeholders of a statement, and those in more.
func (t Target) expand(statement string, more ...string) string {
	return strings.NewReplacer(append(more, "{table}", t.Table.SQL(), "{id}", postgres.Ident(t.Keys.ID.Name),
		"{event_id}", postgres.Ident(t.Keys.SecondaryKey.Name), "{same}", t.sameRowSQL(), "{guard}", t.Guard, "{days}", t.daysSQL)...).Replace(statement)
}
