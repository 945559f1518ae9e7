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
func (s Target) ProbeSQL(condition string) (setup, statement string) {
	s.Open = func(string) string { return "true" }
	s.Generation = ""

	id, secondary := s.inputTypes()
	wanted := fmt.Sprintf("select id::%s, event_id::%s, row_number() over () as n from (select %s, %s from %s where %s for update skip locked) r (id, event_id)",
		id, secondary, postgres.Ident(s.Keys.ID.Name), postgres.Ident(s.Keys.SecondaryKey.Name), s.Table.SQL(), condition)
	change := s.expand(s.changeSQL("{wanted}", "wanted", "", "true"), "{wanted}", wanted)
	return fmt.Sprintf("set local row_security = %t", s.Policies), searchpath.WithUserPath("/* walrelay:trial */ " + change + " select from touched")
}

// changeSQL returns the WITH clause of settleSQL, which makes the change. The SQL condition allowed can veto it.
func (s Target) changeSQL(wanted, ready, deadLetters, allowed string) string {
	change := ""
	unsettled := ""

	switch s.After {
	case checkpoint.Mark:
		change = "update {table} o set " + s.Mark
	case checkpoint.Delete:
		change = "delete from {table} o"
	default:
		panic("checkpoint: " + string(s.After) + " settles nothing")
	}

	if s.skipsMarked(deadLetters) {
		// CASE hides the condition from the planner. It could otherwise choose the partial polling
		// index and scan the whole backlog for each row.
		unsettled = "and case when " + s.Open("o") + " then true end"
	}

	if s.RequireUnique { // a scalar subquery fails if it returns more than one row
		unsettled += " and (select true from {table} o where {same} and case when " + s.Open("o") + " then true end) is not false"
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
			` + change + `
			where o.ctid = any (array(select tuple from locked)){days}{guard}
			  and ((o.tableoid, o.ctid) in (select part, tuple from locked)) is true
			  and ` + allowed + `
			returning o.{id} as id, o.{event_id} as event_id
		)`
}

// skipsMarked reports whether the statement leaves a marked row alone. A published row is deleted even if it is marked. A
// marked row that was to be dead-lettered gets no dead letter, so the statement must report it, or its key would stay blocked.
func (s Target) skipsMarked(deadLetters string) bool {
	return s.After == checkpoint.Mark || deadLetters != ""
}

// expand replaces the placeholders of a statement, and those in more.
func (s Target) expand(statement string, more ...string) string {
	return strings.NewReplacer(append(more, "{table}", s.Table.SQL(), "{id}", postgres.Ident(s.Keys.ID.Name),
		"{event_id}", postgres.Ident(s.Keys.SecondaryKey.Name), "{same}", s.sameRowSQL(), "{guard}", s.Guard, "{days}", s.daysSQL)...).Replace(statement)
}
