// Package writesql builds the SQL with which settle.Settler writes dead letters in the statement
// that settles their rows. It is separate from deadletter, which imports settle. Users may not rely on this package.
package writesql

import (
	"cmp"
	"fmt"
	"strings"
	"unicode/utf8"

	"walrelay/postgres/searchpath"
)

// Builder holds the SQL fragments that depend on the two tables. All identifiers are quoted.
type Builder struct {
	Outbox, DeadLetters string
	ID, EventID         string // the dead-letter columns that identify a row
	IDType, EventIDType string
	Unique              string   // the columns of the unique index
	Names, Values       []string // the columns to write, and their values in outbox row w.o
	Key                 string   // the record key of w.o
	Pending             string   // condition: w.o is pending
	SameRow             string   // condition: outbox row o is input row w
	InStream            string   // optional condition for storing the position of w
	FromRecord          string   // optional expression that rebuilds a deleted row from w.record
	Guard               string   // see checkpoint.Subject

	IDOperators, EventIDOperators searchpath.Operators
}

// Input returns the query that turns the array parameters $1 to $9 into rows.
func (b Builder) Input() string {
	return fmt.Sprintf(`select * from unnest($1::text[]::%s[], $2::text[]::%s[],
				$3::text[], $4::text[], $5::text[], $6::text[], $7::text[], $8::text[], $9::text[])
				with ordinality as w (id, event_id, reason, topic, position, code, error, record, key, n)`, b.IDType, b.EventIDType)
}

// Insert returns the CTEs that copy the rows of "wanted" to the dead-letter table. "ready" holds
// those that the enclosing statement may settle.
//
//   - Rows are copied from the outbox, which preserves values that the relay could not read.
//   - To keep the order of a key, it waits for no row lock and stops at the first row that is missing
//     or not visible yet.
//   - An existing dead letter is overwritten if it is done, because its row was made pending again, or if its
//     event was sent again; see replaceableSQL. It then becomes the newest, except as reopenSQL describes.
//   - A deleted row is rebuilt from its WAL record. That is the only copy of the event, so the commit
//     waits for a synchronous standby. The record may predate a column of the pending condition, so that
//     condition does not apply. The stream has skipped the rows that it knew not to be pending.
func (b Builder) Insert() string {
	const deleted = "w.age is null"
	write := "(" + deleted + " or " + b.Pending + ") and (w.record = '' or " + Synchronous + ")"
	return b.insert(write, "l.letter_done_at is not null", reopenSQL)
}

// reopenSQL reopens, at their former place, the done dead letters of polled rows that have not changed since. Such a row
// was locked, and has stayed pending. As the newest dead letter, its duplicate would follow the later events of its key.
// The insert cannot do that, because it can assign nothing but a new number to the column letter.
// The final EXISTS changes no result, but skips the update's scan if there is nothing to reopen.
const reopenSQL = `unchanged as materialized (
			select w.*, l.letter from ready w cross join lateral (
				select l.letter from {letters} l where {sameLetter} and l.letter_done_at is not null and age(l.xmin) between 0 and w.age - 1 offset 0
			) l where w.position = '' and {write}
		), reopened as (
			update {letters} l set letter_done_at = null, letter_request = null, letter_reason = w.reason, letter_topic = nullif(w.topic, ''),
				letter_code = nullif(w.code, ''), letter_held_at = now(), letter_error = nullif(w.error, ''), letter_key = {key},
				letter_position = null, ({names}) = row({values})
			from unchanged w where l.letter = w.letter and exists (select from unchanged)
		)`

// reopenNoneSQL stands in for reopenSQL.
const reopenNoneSQL = `unchanged as (select n from ready where false)`

// Synchronous is a true condition that makes the commit wait for a synchronous standby.
const Synchronous = "set_config('synchronous_commit', 'on', true) is not null"

// InsertOnly returns the whole statement for RELAY_AFTER_PUBLISH=keep. It has the parameters and
// result of the settle statement, and reports a row as marked if it has a dead letter.
//
// In this mode, only the dead letter records that a row is unpublished, so the commit always waits
// for a synchronous standby. Likewise only the dead letter records a successful retry, so a row
// that is streamed again must not reopen it.
func (b Builder) InsertOnly() string {
	idReused := "l.letter_done_at is not null and " + b.otherEventSQL("excluded."+b.EventID)
	return "/* walrelay:hold-kept */ with wanted as (" + b.Input() + "), " + b.insert(Synchronous, idReused, reopenNoneSQL) + `
		present as (select w.n from wanted w where exists (select from ` + b.Outbox + ` o where ` + b.SameRow + ` offset 0))
		select n, case when n in (select n from present) then n in (select n from ready) end, pg_current_snapshot()::text, $10::boolean
		from wanted where true` + b.Guard
}

// replaceableSQL is the commit LSN of dead letter l, in hexadecimal, if a later transaction can replace it by
// writing its event again. That is not so for one that waits and is publishable: the new event is its duplicate.
const replaceableSQL = `case when l.letter_done_at is not null or l.letter_reason = 'poison' then coalesce(split_part(l.letter_position, '/', 2),
				case when l.letter_done_at is not null and l.letter_request = 'discard' then '' end) end`

const resentSQL = `split_part(excluded.letter_position, '/', 2) collate "C" > ` + replaceableSQL

// Replaces reports whether the event at a position replaces a dead letter with this result of Lookup.
func Replaces(position string, replaceable *string) bool {
	parts := strings.Split(position, "/")
	return replaceable != nil && len(parts) > 1 && parts[1] > *replaceable
}

// replacedSQL is the error of a dead letter that has replaced an unpublishable one, and has none of its own.
const replacedSQL = "'this event has replaced an unpublishable one with the same id'"

// otherEventSQL returns the condition that dead letter l does not have the given event id.
func (b Builder) otherEventSQL(eventID string) string {
	return b.EventIDOperators.Comparable("l."+b.EventID) + " is distinct from " + b.EventIDOperators.Comparable(eventID)
}

// sameDeadLetterSQL returns the condition that dead letter l belongs to input row w.
func (b Builder) sameDeadLetterSQL() string {
	same := b.IDOperators.Equal("l."+b.ID, "w.id")
	if b.ID == b.EventID { // w.event_id may hold the generation of the id instead
		return same
	}
	return same + " and " + b.EventIDOperators.Equal("l."+b.EventID, "w.event_id")
}

// insert builds the CTEs. write is the SQL condition for dead-lettering an input row w, and
// overwrite the condition for replacing its existing dead letter l. reopen defines "unchanged", the rows that it handles instead.
func (b Builder) insert(write, overwrite, reopen string) string {
	position := "nullif(w.position, '')"
	if b.InStream != "" {
		position = "case when " + b.InStream + " then " + position + " end"
	}

	rebuilt := cmp.Or(b.FromRecord, "json_populate_record(null::"+b.Outbox+", w.record::json)")
	return strings.NewReplacer("{position}", position, "{rebuilt}", rebuilt, "{excluded}", "excluded."+strings.Join(b.Names, ", excluded."),
		"{table}", b.Outbox, "{letters}", b.DeadLetters, "{same}", b.SameRow, "{sameLetter}", b.sameDeadLetterSQL(),
		"{names}", strings.Join(b.Names, ", "), "{values}", strings.Join(b.Values, ", "), "{key}", b.Key, "{write}", write, "{overwrite}", overwrite,
		"{unique}", b.Unique, "{resent}", resentSQL, "{replaced}", replacedSQL).Replace(`
		found as materialized (
			select w.*, coalesce(p.o, case when w.record <> '' then {rebuilt} end) as o, p.age from wanted w left join lateral (
				select o, age(o.xmin) as age from {table} o where {same} offset 0
			) p on true
		), ready as materialized (
			select * from found where n < coalesce((select min(n) from found where o is null), cardinality($1) + 1)
		), ` + reopen + `, letters as (
			insert into {letters} as l ({names}, letter_key, letter_reason, letter_topic, letter_position, letter_code, letter_error)
			select {values}, {key}, w.reason, nullif(w.topic, ''), {position}, nullif(w.code, ''), nullif(w.error, '')
			from ready w where {write} and w.n not in (select n from unchanged) order by w.n
			on conflict ({unique}) do update set letter = default, letter_done_at = null, letter_request = null, letter_reason = excluded.letter_reason,
				letter_topic = excluded.letter_topic, letter_code = excluded.letter_code, letter_held_at = now(),
				letter_error = coalesce(excluded.letter_error, case when l.letter_done_at is null then {replaced} end),
				letter_key = excluded.letter_key, letter_position = excluded.letter_position, ({names}) = row({excluded})
			where {overwrite} or {resent}
		), `)
}

// Displace returns the statement that gives a negative id to each dead letter whose row id a
// different event among the Input rows has reused.
func (b Builder) Displace() string {
	different := b.otherEventSQL("w.event_id")
	if b.ID == b.EventID {
		// Only the id identifies a row. Tell two events with that id apart by their WAL positions
		// or, if the new one was polled, by their contents.
		different = fmt.Sprintf(`case when w.position <> ''
			then substring(l.letter_position from '/.*') is distinct from substring(w.position from '/.*')
			else not (w.o is null) and (l.letter_done_at is not null or row(l.%s)::text <> row(%s)::text) end`,
			strings.Join(b.Names, ", l."), strings.Join(b.Values, ", "))
	}

	return fmt.Sprintf(`/* walrelay:displace */
		update %[1]s l set %[2]s = -l.letter,
			letter_rest = (coalesce(l.letter_rest, '{}')::jsonb || jsonb_build_object('row_id', l.%[2]s::text))::json
		from (select w.*, p.o from (%[3]s) w left join lateral (select o from %[4]s o where %[5]s offset 0) p on true) w
		where l.%[2]s = w.id and %[6]s`,
		b.DeadLetters, b.ID, b.Input(), b.Outbox, b.SameRow, different) + b.Guard
}

// Lookup returns the query for the dead letters of a set of rows, whether each is still open, and the argument
// of Replaces. One that has replaced its own blocker does not count as open, so that the blocked keys are reloaded.
// It returns the keys as the caller has passed them in $1 and $2, because equal values of two types can print differently.
func (b Builder) Lookup(rows string) string {
	return fmt.Sprintf(`/* walrelay:kept */ SELECT w.id_text, w.event_id_text, l.letter_done_at IS NULL AND l.letter_error IS DISTINCT FROM %[5]s, %[6]s
FROM ROWS FROM (%[2]s, unnest($1::text[], $2::text[])) AS w (id, event_id, id_text, event_id_text) JOIN %[1]s l ON %[3]s AND %[4]s`, b.DeadLetters, rows,
		b.IDOperators.Equal("l."+b.ID, "w.id"), b.EventIDOperators.Equal("l."+b.EventID, "w.event_id"), replacedSQL, replaceableSQL) + b.Guard
}

// Storable returns text in a form that a database with the given server_encoding accepts. An error
// message can quote any bytes of a row.
func Storable(text, encoding string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case r == 0:
			return -1
		case r >= utf8.RuneSelf && !AcceptsUnicode(encoding):
			return '?'
		}
		return r
	}, text)
}

// AcceptsUnicode reports whether a database with this server_encoding can store every character.
func AcceptsUnicode(encoding string) bool { return encoding == "UTF8" || encoding == "SQL_ASCII" }

// DropResolved returns the body of a DO block that drops a dead-letter table, unless it holds an unpublished event.
func DropResolved(table string) string {
	return fmt.Sprintf("BEGIN LOCK %[1]s; IF EXISTS (SELECT FROM %[1]s WHERE letter_done_at IS NULL) "+
		"THEN RAISE 'dead letters are waiting: retry or discard them first'; END IF; DROP TABLE %[1]s; END", table)
}
