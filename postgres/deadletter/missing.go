package deadletter

import (
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/decoder"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// A NULL payload is a tombstone, and a NULL aggregate id blocks no key. If a dead letter predates the column of
// either, that value is therefore missing rather than NULL, and the event waits until an operator supplies it.

// essential is an outbox column whose value must not be guessed.
type essential struct {
	mapping
	holdsKey bool
}

const (
	payloadField     = "payload"
	aggregateIDField = "aggregate_id"
)

// noun returns the name of the value in messages.
func (e essential) noun() string { return strings.ReplaceAll(e.field, "_", " ") }

// confirmation returns the field of letter_rest by which an operator or the relay confirms that the value is NULL.
func (e essential) confirmation() string { return e.field + "_is_null" }

// findEssentials returns the column of the payload and, if that is another one, of the aggregate id.
func (s *Schema) findEssentials() []essential {
	payload := s.payloadColumn()
	aggregateID := s.columnOf(s.names.AggregateID)
	keyInPayload := payload == aggregateID || payload == s.columnOf(s.names.PartitionKey)

	all := []essential{{mapping: mapping{payload, payloadField}, holdsKey: keyInPayload}}
	if aggregateID != "" && aggregateID != payload {
		all = append(all, essential{mapping: mapping{aggregateID, aggregateIDField}, holdsKey: true})
	}
	return all
}

func (s *Schema) isEssential(column string) bool {
	return slices.ContainsFunc(s.essentials, func(e essential) bool { return e.column == column })
}

// missingSQL returns the condition that a dead letter lacks the value. It reads the value last, because that is costly.
func (s *Schema) missingSQL(alias string, e essential) string {
	rest := alias + ".letter_rest"
	doubts := []string{fmt.Sprintf("%s #>> '{missing,%s}' = 'true'", rest, e.field)}
	if field := s.fieldOf(e.column); field != "" { // the field had a value, perhaps in another column
		doubts = append(doubts, "json_typeof("+storedFieldSQL(rest, field)+") = 'string'")
	}
	if e.holdsKey {
		doubts = append(doubts, rest+" -> 'key_missing' is not null")
	}

	if _, paired := s.pairs[e.column]; paired {
		doubts = append(doubts, s.hasPredecessorSQL(alias, e))
	} else {
		doubts = append(doubts, "("+s.storedNullSQL(alias, e)+" or "+s.keylessSQL(alias, e)+") is not true")
	}

	return fmt.Sprintf("case when (%s) and %s -> '%s' is null then %s is null end",
		strings.Join(doubts, " or "), rest, e.confirmation(), s.valueSQL(alias, e.column))
}

// storedFieldSQL returns the JSON value of a field in the object "event".
func storedFieldSQL(rest, field string) string {
	return fmt.Sprintf("coalesce(%[1]s #> '{event,%[2]s}', %[1]s #> '{event,%[2]s_hex}')", rest, field)
}

// storedNullSQL returns the condition that an event was written with NULL, for a value without a dead-letter column.
func (s *Schema) storedNullSQL(alias string, e essential) string {
	rest := alias + ".letter_rest"

	// A NULL in "columns" can also stem from the time before the column was mapped.
	byName := fmt.Sprintf("json_typeof(%s #> array['columns', %s]) = 'null' and not %s", rest, postgres.Literal(e.column), s.hasPredecessorSQL(alias, e))
	field := s.fieldOf(e.column)
	if field == "" { // the setting is a JSON path
		return byName
	}

	// Earlier releases stored the NULLs of a logical message only by name.
	isMessage := fmt.Sprintf("(%[1]s -> 'sent' is not null or %[1]s -> 'event' is null)", rest)
	return fmt.Sprintf("json_typeof(%s) = 'null' or (%s and %s)", storedFieldSQL(rest, field), isMessage, byName)
}

// keylessSQL returns the condition that an event had no aggregate id, and needs none.
func (s *Schema) keylessSQL(alias string, e essential) string {
	condition := s.hadNoneSQL(alias, e) + " and " + s.noDefaultSQL(e)
	if s.DecoderOptions.Definitions == nil { // the decoder requires an aggregate id or a topic
		condition += " and " + s.displaySQL(alias, s.names.Topic) + " is not null"
	}
	return "(" + condition + ")"
}

// keyKnownSQL returns the condition that an event which lacks the value has a partition key, or never had a key.
func (s *Schema) keyKnownSQL(alias string, e essential) string {
	if e.field != aggregateIDField {
		return "false"
	}
	return fmt.Sprintf("(%s is not null or %s and %s)", s.partitionKeySQL(alias), s.hadNoneSQL(alias, e), s.noDefaultSQL(e))
}

// noDefaultSQL returns the condition that the column was added without a default. Otherwise the older outbox rows have that value.
func (s *Schema) noDefaultSQL(e essential) string {
	return s.existingRowsSQL(attribute{Name: e.column}) + " is null"
}

// partitionKeySQL returns the partition key, or NULL if the record format ignores it.
func (s *Schema) partitionKeySQL(alias string) string {
	if s.store.outbox.IgnoresPartitionKey {
		return "null::text"
	}
	return s.displaySQL(alias, s.names.PartitionKey)
}

// hadNoneSQL returns the condition that an event was not keyed by an aggregate id, and has no value that may have been
// one. If routing clears letter_key because the value is missing, it sets "key_unknown".
func (s *Schema) hadNoneSQL(alias string, e essential) string {
	if len(s.keyTraces(e)) == 0 {
		return "false"
	}

	rest := alias + ".letter_rest"
	noSign := countValuesSQL(alias, s.droppedColumns(), rest+" -> 'key_unknown'", rest+" -> 'message'", rest+" -> 'record'") + " = 0"

	// letter_key shows a former aggregate id, unless a partition key has taken precedence.
	noCandidate := countValuesSQL(alias, s.unmappedColumns(), "(select min(value) from json_each_text("+rest+" -> 'columns'))") + " = 0"
	return fmt.Sprintf("%s and case when %s is null then %s.letter_key is null else %s end", noSign, s.partitionKeySQL(alias), alias, noCandidate)
}

// countValuesSQL returns how many of the columns of a dead letter and the further values are not NULL.
func countValuesSQL(alias string, columns []string, values ...string) string {
	for _, name := range columns {
		values = append(values, alias+"."+postgres.Ident(name))
	}
	return "num_nonnulls(" + strings.Join(values, ", ") + ")"
}

// keyTraces returns the dead-letter columns that can show a former key, if e is an aggregate id without such a column.
func (s *Schema) keyTraces(e essential) []string {
	if _, paired := s.pairs[e.column]; paired || e.field != aggregateIDField {
		return nil
	}
	return slices.Concat([]string{"letter_key"}, s.droppedColumns(), s.unmappedColumns())
}

// hasPredecessorSQL returns the condition that any of the predecessors has a value.
func (s *Schema) hasPredecessorSQL(alias string, e essential) string {
	return countValuesSQL(alias, s.predecessors(e), "null") + " > 0"
}

// predecessors returns the dead-letter columns that may have held the value before its present column was added.
func (s *Schema) predecessors(e essential) []string {
	if s.isAddedToBoth(e.column) { // nothing else shows that the value is missing, so every candidate counts
		return append(s.droppedColumns(), s.unmappedColumns()...)
	}
	if _, paired := s.pairs[e.column]; paired {
		return nil
	}

	if dropped := s.droppedColumns(); len(dropped) > 0 {
		return dropped
	}
	return s.unmappedColumns()
}

// droppedColumns returns the dead-letter columns that the outbox no longer has.
func (s *Schema) droppedColumns() []string {
	return slices.DeleteFunc(slices.Clone(s.own), s.isPaired)
}

// unmappedColumns returns the dead-letter columns that no setting reads, but whose type can hold a payload or a key.
func (s *Schema) unmappedColumns() (names []string) {
	for _, a := range s.outbox {
		l, paired := s.pairs[a.Name]
		if paired && !s.isRead(a.Name) && !s.tracksDelivery(a.Name) && !isTimestamp(l.OID) && l.OID != pgtype.BoolOID {
			names = append(names, l.Name)
		}
	}
	return names
}

// tracksDelivery reports whether an outbox column holds the state of a row, rather than a part of its event.
func (s *Schema) tracksDelivery(column string) bool {
	isStatus := slices.ContainsFunc(s.info.Model.DecoderOptions.Open, func(c decoder.Condition) bool { return c.Column == column })
	return isStatus || slices.Contains([]string{s.names.Attempts, s.names.Error, table.OrderColumn}, column)
}

// isAddedToBoth reports whether an outbox column has a dead-letter column that older dead letters may predate.
func (s *Schema) isAddedToBoth(column string) bool {
	l, paired := s.pairs[column]
	return paired && slices.Contains(s.addedOwn, l.Name)
}

// confirmNullsSQL adds a confirmation to the value of letter_rest for each NULL of row w.o that would otherwise look missing.
func (s *Schema) confirmNullsSQL(rest string) string {
	for _, e := range s.essentials {
		if _, exists := s.outboxColumn(e.column); !exists || !s.isAddedToBoth(e.column) {
			continue
		}

		isNull := fmt.Sprintf("(w.o).%s is null and (w.record = '' or nullif(w.record, '')::json -> %s is not null)",
			postgres.Ident(e.column), postgres.Literal(e.column))
		rest = fmt.Sprintf(`case when %[1]s then (coalesce(%[2]s::jsonb, '{}') || '{"%[3]s": true}')::json else %[2]s end`, isNull, rest, e.confirmation())
	}
	return rest
}

// isPaired reports whether a dead-letter column corresponds to an outbox column.
func (s *Schema) isPaired(own string) bool {
	for _, l := range s.pairs {
		if l.Name == own {
			return true
		}
	}
	return false
}

// isRead reports whether events are built from an outbox column.
func (s *Schema) isRead(column string) bool {
	return slices.ContainsFunc(s.Columns, func(c decoder.Column) bool { return c.Name == column })
}
