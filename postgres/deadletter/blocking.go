package deadletter

import (
	"fmt"
	"strings"
)

// blockingSQL is the condition that dead letter e blocks the later ones of its key.
const blockingSQL = "e.letter_done_at IS NULL AND e.letter_reason = 'poison' AND e.letter_request IS DISTINCT FROM 'retry'"

// blockerSearch builds the SQL that finds the oldest dead letter e that blocks a dead letter l: an earlier poison row
// with the same key and topic. A NULL topic matches every topic, and an unknown key every key. The readable
// form of this rule is the model in blocking_model_test.go, with which a test compares the SQL.
//
// The index of the blockers has no topics, so a key can have thousands of which none matches. The search for one row
// therefore gives up after searchedBlockers. For the keys where that happens, the statement reads all blockers once, into a
// jsonb map by topic and key. A join would take quadratic time if a retry request has outdated the table's statistics.
type blockerSearch struct {
	table       string // quoted
	schema      *Schema
	restriction string // a condition on e
}

const searchedBlockers = 16

func (st Store) blockers(schema *Schema, conditions ...string) blockerSearch {
	return blockerSearch{
		table:       st.outbox.Table.DeadLetters().SQL(),
		schema:      schema,
		restriction: strings.Join(append([]string{"true"}, conditions...), " AND "),
	}
}

// firstSQL returns the number of the oldest blocker, or that of l if there is none. busyKeys is a busyKeysSQL that covers l.
func (s blockerSearch) firstSQL(busyKeys string) string {
	if !s.schema.indexed {
		return lookUpBlockerSQL(s.mapSQL(blockingSQL + " AND " + s.restriction))
	}
	sameKey := s.searchSQL("CASE WHEN c.matches THEN c.letter ELSE " + lookUpBlockerSQL(busyKeys) + " END")

	// Blockers with an unknown key are rare, and their map has only an entry per topic. The NULL hash keeps the others out of it.
	unknown := blockersIndex.coversSQL("e") + " AND hashtextextended(e.letter_key, 0) IS NULL AND " + opaqueSQL(s.restriction)
	return fmt.Sprintf("least(l.letter, %s, CASE WHEN (SELECT count(*) > 0 FROM %s e WHERE %s) THEN %s END)",
		sameKey, s.table, unknown, lookUpBlockerSQL(s.mapSQL(unknown)))
}

// unblockedSQL returns the condition that nothing blocks l.
func (s blockerSearch) unblockedSQL(busyKeys string) string {
	unblocked := "l.letter <= " + s.firstSQL(busyKeys)
	if s.schema.indexed {
		return unblocked
	}
	// The first half is evaluated once, and saves a lookup per row if nothing is blocked.
	return fmt.Sprintf("(NOT EXISTS (SELECT FROM %s e WHERE %s) OR %s)", s.table, blockingSQL, unblocked)
}

// searchSQL reads the blockers of l's key from the index, and returns an expression on the blocker c at which it stops. That is
// the first with c.matches, or the one at which it gives up. If it runs out of blockers, the result is NULL.
//
// The planner must expect to need only one row, or it may read and sort all of them. The search therefore counts
// with a row number instead of a LIMIT, and tests with IS NOT NULL, which the planner takes to be nearly always true.
//
// The hash and the index's own condition on the key only select the index. Comparing the keys excludes a collision of hashes.
func (s blockerSearch) searchSQL(result string) string {
	matches := "(e.letter_key = l.letter_key AND (e.letter_topic = l.letter_topic) IS NOT FALSE AND " + s.restriction + ") IS TRUE"
	blockers := fmt.Sprintf(`SELECT e.letter, %s AS matches, row_number() OVER (ORDER BY e.letter + 0 ROWS CURRENT ROW) AS n FROM %s e
		WHERE %s AND hashtextextended(e.letter_key, 0) = hashtextextended(l.letter_key, 0) ORDER BY e.letter + 0`,
		matches, s.table, blockersIndex.coversSQL("e"))
	stops := opaqueSQL(fmt.Sprintf("c.matches OR c.n >= %d", searchedBlockers))
	return fmt.Sprintf("(SELECT %s FROM (%s) c WHERE %s IS NOT NULL LIMIT 1)", result, blockers, stops)
}

// busyKeysSQL returns the map for the dead letters that the clauses after a FROM select. It has only the keys whose search
// gives up, and PostgreSQL builds it when a row first needs it.
func (s blockerSearch) busyKeysSQL(clauses string) string {
	hashes := fmt.Sprintf(`SELECT DISTINCT hashtextextended(l.letter_key, 0) AS hash
		FROM (SELECT DISTINCT * FROM (SELECT letter_key, letter_topic FROM %s %s) r OFFSET 0) l WHERE %s`,
		s.table, clauses, s.searchSQL("NOT c.matches"))
	return blockerMapSQL(fmt.Sprintf(`SELECT e.* FROM (%s) k, LATERAL (SELECT e.letter_key, e.letter_topic, min(e.letter) AS letter FROM %s e
		WHERE %s AND hashtextextended(e.letter_key, 0) = k.hash AND %s GROUP BY 1, 2) e`,
		hashes, s.table, blockersIndex.coversSQL("e"), opaqueSQL(s.restriction)))
}

// queueBusyKeysSQL is busyKeysSQL for a statement that reads the queued dead letters until it has a batch. How many blocked
// ones it must skip is unknown, so l selects the shortest of several heads of the queue that includes it.
func (s blockerSearch) queueBusyKeysSQL() string {
	queue := "WHERE " + queuedIndex.predicate
	sql := "CASE"
	for _, rows := range []int{2500, 25_000, 250_000} {
		head := fmt.Sprintf("%s ORDER BY letter LIMIT (SELECT %d)", queue, rows) // a visible limit could make the planner sort the queue
		sql += fmt.Sprintf(" WHEN l.letter <= (SELECT max(letter) FROM (SELECT letter FROM %s %s) head) THEN %s", s.table, head, s.busyKeysSQL(head))
	}
	return sql + " ELSE " + s.busyKeysSQL(queue) + " END"
}

// mapSQL returns the map of the blockers e that meet a condition.
func (s blockerSearch) mapSQL(condition string) string {
	return blockerMapSQL(fmt.Sprintf("SELECT e.letter_key, e.letter_topic, e.letter FROM %s e WHERE (e.letter_key IS NOT NULL OR %s) AND %s",
		s.table, s.schema.keyUnknownSQL("e"), condition))
}

// blockerMapSQL returns the map of the blockers that a query selects.
func blockerMapSQL(query string) string {
	return fmt.Sprintf(`(SELECT jsonb_object_agg(g.name, g.oldest) FROM (
		SELECT s.topic || ' ' || coalesce(%s, 'unknown') AS name, min(e.letter) AS oldest
		FROM (%s) e, LATERAL (VALUES (coalesce('=' || e.letter_topic, 'none')), ('any')) s (topic) GROUP BY 1) g)`, mapKeySQL("e"), query)
}

// lookUpBlockerSQL returns the number of the oldest blocker of l in a map, or that of l.
func lookUpBlockerSQL(blockers string) string {
	return fmt.Sprintf(`(SELECT least(l.letter, (b.map ->> ('none ' || b.key))::bigint, (b.map ->> (b.topic || ' ' || b.key))::bigint,
			CASE WHEN b.key IS NOT NULL THEN least((b.map ->> 'none unknown')::bigint, (b.map ->> (b.topic || ' unknown'))::bigint) END)
		FROM (SELECT %s AS key, coalesce('=' || l.letter_topic, 'any') AS topic, %s AS map OFFSET 0) b)`, mapKeySQL("l"), blockers)
}

// mapKeySQL hashes long keys, because the size of jsonb is limited.
func mapKeySQL(alias string) string {
	return fmt.Sprintf("'=' || CASE WHEN octet_length(%[1]s) < 64 THEN %[1]s ELSE encode(sha256(convert_to(%[1]s, getdatabaseencoding())), 'hex') END",
		alias+".letter_key")
}
