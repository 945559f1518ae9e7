package deadletter

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/postgres"
)

// MissingValue is a payload or aggregate id that a dead letter lacks.
type MissingValue struct {
	Name    string
	Column  string   // in the outbox
	Repairs []Repair // the operator chooses one
}

// Repair is a statement that supplies a MissingValue. It only adds to letter_rest, so a wrong choice destroys nothing.
type Repair struct {
	Condition string // in English
	SQL       string
}

// MissingValues returns the values that an operator must supply before a dead letter can be published.
func (a *Admin) MissingValues(ctx context.Context, deadLetter int64) ([]MissingValue, error) {
	s := &a.schema

	var all []MissingValue
	for _, e := range s.essentials {
		var missing, hasTopic bool
		list := fmt.Sprintf("(%s or %s) is true, %s is not null", s.missingSQL("l", e), s.unsuppliedSQL("l", e), s.displaySQL("l", s.names.Topic))
		if err := a.read(ctx, deadLetter, list, &missing, &hasTopic); err != nil {
			return nil, err
		}
		if !missing {
			continue
		}

		stored, err := a.unreadValues(ctx, deadLetter, e)
		if err != nil {
			return nil, err
		}

		all = append(all, MissingValue{Name: e.noun(), Column: e.column, Repairs: a.repairs(deadLetter, e, stored, hasTopic)})
	}
	return all, nil
}

// read scans a list of expressions on dead letter l.
func (a *Admin) read(ctx context.Context, deadLetter int64, list string, into ...any) error {
	if err := postgres.Query(ctx, a.conn, fmt.Sprintf("select %s from %s l where letter = $1", list, a.Table()), deadLetter).Scan(into...); err != nil {
		return fmt.Errorf("read %s: %w", a.Table(), err)
	}
	return nil
}

func (a *Admin) repairs(deadLetter int64, e essential, stored map[string]string, hasTopic bool) (all []Repair) {
	s := &a.schema
	add := func(condition, rest string) {
		all = append(all, Repair{Condition: condition, SQL: fmt.Sprintf("update %s set letter_rest = %s where letter = %d", a.Table(), rest, deadLetter)})
	}

	for _, name := range slices.Sorted(maps.Keys(stored)) {
		add(fmt.Sprintf("it is the stored value %q", name), s.supplySQL(e, stored[name]))
	}
	add("it is another value", s.supplySQL(e, "'<the correct value>'::text"))

	confirmed := fmt.Sprintf(`coalesce(letter_rest::jsonb, '{}') || '{"%s": true}'`, e.confirmation())
	switch {
	case e.field == payloadField:
		add("the event is a tombstone", confirmed)
	case hasTopic, s.DecoderOptions.Definitions != nil: // otherwise the decoder requires an aggregate id
		add("the event has none", confirmed)
	}
	return all
}

// supplySQL returns letter_rest with a text as the value of a column. Without the object "event", UpgradeMessages would take
// the dead letter for an invalid message. jsonb_set would return NULL for a NULL text.
func (s *Schema) supplySQL(e essential, text string) string {
	if oid := s.readType(e.column); oid == pgtype.JSONOID || oid == pgtype.JSONBOID { // the router trusts such a value to be valid
		text += "::json::text"
	}

	return fmt.Sprintf(`jsonb_set_lax('{"event": {}, "columns": {}}' || coalesce(letter_rest::jsonb, '{}'), array['columns', %s], to_jsonb(%s))`,
		postgres.ShowLiteral(s.storedName(e.column)), text)
}

// unreadValues returns the values of a dead letter that may be the missing one, as SQL of type text by their former column names.
func (a *Admin) unreadValues(ctx context.Context, deadLetter int64, e essential) (map[string]string, error) {
	var rest storedRest
	if err := a.read(ctx, deadLetter, "coalesce(letter_rest, '{}')", &rest); err != nil {
		return nil, err
	}

	values, err := a.schema.unreadInRest(rest, e)
	if err != nil {
		return nil, err
	}

	for _, name := range a.schema.predecessors(e) {
		var filled, isBytea bool
		column := postgres.Ident(name)
		if err := a.read(ctx, deadLetter, fmt.Sprintf("%[1]s is not null, pg_typeof(%[1]s) = 'bytea'::regtype", column), &filled, &isBytea); err != nil {
			return nil, err
		}

		switch {
		case !filled:
		case isBytea:
			values[name] = a.schema.bytesSQL(e, column)
		default:
			values[name] = column + "::text"
		}
	}
	return values, nil
}

// storedRest is the part of letter_rest that holds values.
type storedRest struct {
	Columns map[string]*string `json:"columns"`
	Event   map[string]*string `json:"event"`
	Fields  map[string]string  `json:"fields"`
	Message string             `json:"message"`
	Missing map[string]bool    `json:"missing"`
}

// unreadInRest is the part of unreadValues that is in letter_rest.
func (s *Schema) unreadInRest(rest storedRest, e essential) (map[string]string, error) {
	values := map[string]string{}
	for name, value := range rest.Columns {
		if _, exists := s.outboxColumn(name); value != nil && !exists && !s.isPaired(name) {
			values[name] = fmt.Sprintf("(letter_rest -> 'columns' ->> %s)", postgres.ShowLiteral(name))
		}
	}

	for name, field := range rest.Fields {
		switch {
		case field != e.field:
		case rest.Event[field] != nil:
			values[name] = fmt.Sprintf("(letter_rest -> 'event' ->> '%s')", field)
		case rest.Event[field+"_hex"] != nil:
			values[name] = s.bytesSQL(e, fmt.Sprintf("decode(letter_rest -> 'event' ->> '%s_hex', 'hex')", field))
		}
	}

	if !rest.Missing[e.field] {
		return values, nil
	}

	var record map[string]*string
	if err := json.Unmarshal([]byte(rest.Message), &record); err != nil {
		return nil, fmt.Errorf("read the deleted row in letter_rest: %w", err)
	}

	unmapped := s.unmappedColumns()
	for name, value := range record {
		_, exists := s.outboxColumn(name)
		isCandidate := !exists || slices.Contains(unmapped, name)
		if value == nil || !isCandidate {
			continue
		}

		values[name] = fmt.Sprintf("((letter_rest ->> 'message')::json ->> %s)", postgres.ShowLiteral(name))
		if strings.HasPrefix(*value, `\x`) { // the record has no types
			values[name] = s.bytesSQL(e, values[name]+"::bytea")
		}
	}
	return values, nil
}

// bytesSQL converts a bytea to the text of a column.
func (s *Schema) bytesSQL(e essential, value string) string {
	if s.readType(e.column) == pgtype.ByteaOID {
		return `('\x' || encode(` + value + ", 'hex'))"
	}
	return "convert_from(" + value + ", 'UTF8')"
}
