package deadletter

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"strings"
	"unicode/utf8"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/decoder"
	"walrelay/postgres"
	"walrelay/postgres/deadletter/writesql"
)

// The values of a logical message are stored in the dead letter's columns, like those of a row. But
// PostgreSQL has not validated them, and one that its column rejects would fail the statement forever.
// Each is therefore tried first.

// messageRest is letter_rest for a logical message.
type messageRest struct {
	Columns map[string]*string   `json:"columns"`           // the values that no column can take
	Sent    map[string]sentValue `json:"sent"`              // never null, which tells it from the format of earlier releases
	Message *string              `json:"message,omitempty"` // the content of an invalid message

	KeyMissing bool `json:"key_missing,omitempty"` // see decoder.MissingKeyMarker

	// A payload, headers or key that no column can take is stored as for a row, which records whether it is bytea.
	Event  map[string]*string `json:"event,omitempty"`
	Fields map[string]string  `json:"fields,omitempty"`

	// These are the confirmations that confirmNullsSQL writes for a row.
	PayloadIsNull     bool `json:"payload_is_null,omitempty"`
	AggregateIDIsNull bool `json:"aggregate_id_is_null,omitempty"`
}

// sentValue is a value that its column has normalised, as jsonb does. It is published in place of the
// column's value until an operator edits that.
type sentValue struct {
	Text   string `json:"text"`
	Digest string `json:"digest"` // of the column's value; see digestSQL
}

// isMessageSQL is the condition that w.record comes from a logical message.
const isMessageSQL = "nullif(w.record, '')::json -> '" + decoder.MessageMarker + "' is not null"

func digestSQL(text string) string { return "encode(sha256(convert_to(" + text + ", 'UTF8')), 'hex')" }

// sentSQL returns the text of a column's sentValue, or NULL if it has none or has been edited. digest is
// that of the column's present value.
func sentSQL(alias, column, digest string) string {
	part := func(name string) string {
		return fmt.Sprintf("%s.letter_rest #>> array['sent', %s, '%s']", alias, postgres.Literal(column), name)
	}
	return fmt.Sprintf("case when %[1]s is null then null when %[1]s = %[2]s then %[3]s end", part("digest"), digest, part("text"))
}

// sentValueSQL returns the sentValue of an outbox column with dead-letter column l, in its readType.
func (s *Schema) sentValueSQL(alias, name string, l attribute) string {
	column := alias + "." + postgres.Ident(l.Name)
	digest := digestSQL(printSQL(column))
	if !s.isVerbatim(name) || s.readType(name) != pgtype.ByteaOID {
		return sentSQL(alias, l.Name, digest)
	}
	if l.OID == pgtype.ByteaOID { // the value was normalised before the column became bytea
		digest = "encode(sha256(" + column + "), 'hex')"
	}
	return "convert_to(" + sentSQL(alias, l.Name, digest) + ", 'UTF8')::text"
}

// messageColumn returns the dead-letter column that takes a message's value for outbox column a. The
// ids have none, because they are copied like those of a row.
func (s *Schema) messageColumn(a attribute) (l attribute, ok bool) {
	l, ok = s.pairs[a.Name]
	otherZone := isTimestamp(a.OID) && isTimestamp(l.OID) && a.OID != l.OID
	return l, ok && !s.isID(a.Name) && !otherZone && convertSQL("value", a, l) != ""
}

func (s *Schema) isID(column string) bool {
	_, paired := s.pairs[column]
	return paired && (column == s.names.ID || column == s.names.EventID)
}

// messageRow is the record of a logical message, divided between the columns and letter_rest.
type messageRow struct {
	values map[string]*string // by outbox column
	rest   messageRest

	verbatim map[string]verbatimValue // by outbox column; see isVerbatim
}

// verbatimValue is a payload, headers or key as the writer sent it, whatever type its column has now.
type verbatimValue struct {
	data  string
	bytea bool
}

// textFor returns the value in the text format of a type. ok is false if only bytea can hold it.
func (v verbatimValue) textFor(oid uint32, encoding string) (text string, ok bool) {
	if oid == pgtype.ByteaOID {
		return `\x` + hex.EncodeToString([]byte(v.data)), true
	}
	return v.data, !v.bytea || utf8.ValidString(v.data) && writesql.Storable(v.data, encoding) == v.data
}

// readVerbatim fills row.verbatim, and removes the fields of decoder.ByteaMarker.
func (s *Schema) readVerbatim(row *messageRow) error {
	row.verbatim = map[string]verbatimValue{}
	for name, value := range row.values {
		if value == nil || !s.isVerbatim(name) {
			continue
		}

		v := verbatimValue{data: *value}
		_, v.bytea = row.values[decoder.ByteaMarker+name]
		if v.bytea {
			data, err := hex.DecodeString(strings.TrimPrefix(*value, `\x`))
			if err != nil {
				return fmt.Errorf("read column %q of a logical message: %w", name, err)
			}
			v.data = string(data)
		}

		row.verbatim[name] = v
	}

	maps.DeleteFunc(row.values, func(name string, _ *string) bool { return strings.HasPrefix(name, decoder.ByteaMarker) })
	return nil
}

// trial is a value that PostgreSQL may reject or normalise.
type trial struct {
	Type  string `json:"type"`
	Value string `json:"value"`

	row    *messageRow
	column string // in the outbox
}

// prepareMessages leaves in the record of a message
// the values that their columns accept, and makes letter_rest the value of decoder.MessageMarker.
func (s *Schema) prepareMessages(ctx context.Context, conn *pgx.Conn, records []string) error {
	rows := make(map[int]*messageRow)
	var trials []trial
	for i, record := range records {
		if record == "" {
			continue
		}

		row := new(messageRow)
		if err := json.Unmarshal([]byte(record), &row.values); err != nil {
			return fmt.Errorf("read a streamed row: %w", err)
		}

		if _, isMessage := row.values[decoder.MessageMarker]; isMessage {
			_, row.rest.KeyMissing = row.values[decoder.MissingKeyMarker]
			delete(row.values, decoder.MissingKeyMarker)

			if err := s.readVerbatim(row); err != nil {
				return err
			}
			rows[i] = row
			trials = append(trials, s.divide(row, conn.PgConn().ParameterStatus("server_encoding"))...)
		}
	}

	digests, err := tryValues(ctx, conn, trials)
	if err != nil {
		return fmt.Errorf("check the values of logical messages: %w", err)
	}

	for i, digest := range digests {
		tried := trials[i]
		if digest == nil {
			s.moveToRest(tried.row, tried.column)
		} else {
			tried.row.rest.Sent[s.storedName(tried.column)] = sentValue{Text: tried.Value, Digest: *digest}
		}
	}

	for i, row := range rows {
		records[i], err = row.encode()
		if err != nil {
			return err
		}
	}

	return nil
}

// divide moves the values without a column to letter_rest, and returns those that must be tried.
func (s *Schema) divide(row *messageRow, encoding string) (trials []trial) {
	row.rest = messageRest{Columns: map[string]*string{}, Sent: map[string]sentValue{}, Message: row.values[decoder.MessageMarker],
		Event: map[string]*string{}, Fields: map[string]string{}, KeyMissing: row.rest.KeyMissing}
	row.rest.PayloadIsNull = s.confirmsNull(row, s.payloadColumn())
	row.rest.AggregateIDIsNull = s.confirmsNull(row, s.columnOf(s.names.AggregateID))

	for _, a := range s.outbox {
		value := row.values[a.Name]
		l, ok := s.messageColumn(a)
		if v, verbatim := row.verbatim[a.Name]; verbatim && ok {
			*value, ok = v.textFor(a.OID, encoding)
		}

		switch {
		case s.isID(a.Name):
		case !ok, row.rest.Message != nil && a.Name == s.payloadColumn() && value != nil: // the latter holds the key; see incompleteSQL
			s.moveToRest(row, a.Name)
		case value != nil && l.Type != "text":
			trials = append(trials, trial{Type: l.Type, Value: *value, row: row, column: a.Name})
		}
	}
	return trials
}

// confirmsNull reports whether a valid message has a NULL that would otherwise look missing.
func (s *Schema) confirmsNull(row *messageRow, column string) bool {
	return s.isAddedToBoth(column) && row.rest.Message == nil && row.values[column] == nil
}

func (s *Schema) moveToRest(row *messageRow, column string) {
	name := s.storedName(column)
	field := s.fieldOf(column)
	switch v, verbatim := row.verbatim[column]; {
	case row.values[column] == nil && field != "" && s.isEssential(column): // see storedNullSQL
		row.rest.Fields[name] = field
		row.rest.Event[field] = nil
	case !verbatim:
		row.rest.Columns[name] = row.values[column]
	case v.bytea:
		row.rest.Fields[name] = field
		row.rest.Event[field+"_hex"] = new(hex.EncodeToString([]byte(v.data)))
	default:
		row.rest.Fields[name] = field
		row.rest.Event[field] = &v.data
	}

	if column != s.names.EventID { // the row cannot be rebuilt without it
		delete(row.values, column)
	}
}

func (r *messageRow) encode() (string, error) {
	rest, err := json.Marshal(r.rest)
	if err != nil {
		return "", err
	}

	r.values[decoder.MessageMarker] = new(string(rest))
	record, err := json.Marshal(r.values)
	return string(record), err
}

// tryValuesSQL casts each value in a block that catches errors, because pg_input_is_valid needs PostgreSQL 16.
// A DO block has neither parameters nor a result, so a setting of the transaction carries both.
var tryValuesSQL = `/* walrelay:try-values */ DO $walrelay$
DECLARE
  trial record;
  printed text;
  numbers text[] := '{}';
  digests text[] := '{}';
BEGIN
  FOR trial IN SELECT n - 1 AS n, e ->> 'type' AS type, e ->> 'value' AS value
               FROM json_array_elements(current_setting('walrelay.values')::json) WITH ORDINALITY t (e, n) LOOP
    BEGIN
      EXECUTE format('SELECT concat($1::%s)', trial.type) INTO printed USING trial.value;
    EXCEPTION WHEN OTHERS THEN
      printed := NULL;
    END;
    IF printed IS DISTINCT FROM trial.value THEN
      numbers := numbers || trial.n::text;
      digests := array_append(digests, ` + digestSQL("printed") + `);
    END IF;
  END LOOP;
  PERFORM set_config('walrelay.values', json_object(numbers, digests)::text, true);
END $walrelay$`

// tryValues returns, by index, the digests of the values that their types normalise, and nil for those
// that they reject. Without PL/pgSQL, all count as rejected.
func tryValues(ctx context.Context, conn *pgx.Conn, trials []trial) (digests map[int]*string, err error) {
	if len(trials) == 0 {
		return nil, nil
	}

	input, err := json.Marshal(trials)
	if err != nil {
		return nil, err
	}

	var batch pgconn.Batch // one transaction
	batch.ExecParams("/* walrelay:values-to-try */ SELECT set_config('walrelay.values', $1, true) IS NULL", [][]byte{input}, nil, nil, nil)
	batch.ExecParams(tryValuesSQL, nil, nil, nil, nil)
	batch.ExecParams("/* walrelay:values-tried */ SELECT current_setting('walrelay.values')", nil, nil, nil, nil)

	results, err := conn.PgConn().ExecBatch(ctx, &batch).ReadAll()
	if postgres.HasCode(err, pgerrcode.InsufficientPrivilege, pgerrcode.UndefinedObject) {
		digests = make(map[int]*string)
		for i := range trials {
			digests[i] = nil
		}
		return digests, nil
	}
	if err != nil {
		return nil, err
	}

	return digests, json.Unmarshal(results[len(results)-1].Rows[0][0], &digests)
}

// payloadColumn returns the outbox column that holds the payload.
func (s *Schema) payloadColumn() string { return s.columnOf(s.names.Payload) }

// columnOf returns the outbox column that a setting refers to, or "".
func (s *Schema) columnOf(setting string) string {
	columns := s.readableColumns()
	if at, _ := decoder.Locate(columns, setting); at >= 0 {
		return columns[at].Name
	}
	return ""
}

// incompleteSQL returns the condition that a dead letter is an invalid message whose payload column is
// still empty. No other column can keep it from being published, because some settings require none.
func (s *Schema) incompleteSQL(alias string) string {
	condition := invalidMessageSQL(alias) + " is not null"
	if l, paired := s.pairs[s.payloadColumn()]; paired {
		return condition + " and " + alias + "." + postgres.Ident(l.Name) + " is null"
	}
	if payload := s.essentials[0]; !payload.holdsKey { // otherwise the relay itself has stored a value; see divide
		return s.unsuppliedSQL(alias, payload)
	}
	return condition
}

// unsuppliedSQL returns the condition that a dead letter is an invalid message, and no Repair has supplied a value
// for which the table has no column.
func (s *Schema) unsuppliedSQL(alias string, e essential) string {
	if _, paired := s.pairs[e.column]; paired {
		return "false"
	}

	return fmt.Sprintf("(%[1]s is not null and %[2]s.letter_rest #>> array['columns', %[3]s] is null and %[2]s.letter_rest -> '%[4]s' is null)",
		invalidMessageSQL(alias), alias, postgres.Literal(e.column), e.confirmation())
}

// invalidMessageSQL returns the content of an invalid message, or NULL. The record of a deleted row is stored in the same field.
func invalidMessageSQL(alias string) string {
	return fmt.Sprintf("(case when %[1]s.letter_rest -> 'missing' is null then %[1]s.letter_rest ->> 'message' end)", alias)
}

var errIncomplete = &decoder.RowError{Err: errors.New("the logical message is invalid, and its dead letter has no payload yet: " +
	"fill in its columns from the message, which dead-letter show prints; for a tombstone, also set letter_rest to NULL")}

// UpgradeMessages converts the open dead letters of invalid messages that an earlier release wrote. Their
// payload is the whole message, which a retry could publish.
//
// Their code is "undecodable", unless they were blocked or a failed retry has replaced it. They then have
// neither of the two types, and their payload has the event id as a field, or that id is an LSN.
func (st Store) UpgradeMessages(ctx context.Context, conn *pgx.Conn, schema Schema, s Survey) error {
	payload, paired := schema.pairs[schema.payloadColumn()]
	if !paired {
		return nil
	}

	column := postgres.Ident(payload.Name)
	name := postgres.Literal(payload.Name)
	eventID, _ := schema.eventIDColumn()

	content := "l.letter_rest #>> array['columns', " + name + "]"
	set := ""
	if payload.OID == pgtype.TextOID || payload.OID == pgtype.VarcharOID { // such a column has taken the message itself
		set = fmt.Sprintf(", %[1]s = CASE WHEN %[2]s IS NOT NULL THEN l.%[1]s END", column, content)
		content = "coalesce(" + content + ", l." + column + "::text)"
	}

	contains := func(text string) string { // the content may be hexadecimal
		return fmt.Sprintf("(strpos(lower(%[1]s), lower(%[2]s)) > 0 OR strpos(%[1]s, encode(convert_to(%[2]s, 'UTF8'), 'hex')) > 0)", content, text)
	}
	id := "l." + eventID + "::text"
	invalid := fmt.Sprintf("l.letter_code = 'undecodable' OR num_nonnulls(%s, %s) = 0 AND (%s LIKE '00000000-0000-0000-%%' OR %s AND %s)",
		schema.displaySQL("l", schema.names.AggregateType), schema.displaySQL("l", schema.names.EventType), id, contains(id), contains(postgres.Literal(eventID)))
	_, err := s.write(ctx, conn, rowsWithRest, fmt.Sprintf(`/* walrelay:upgrade-messages */ UPDATE %[1]s l
		SET letter_rest = (l.letter_rest::jsonb #- array['columns', %[2]s] || jsonb_build_object('sent', '{}'::jsonb, 'message', %[3]s))::json%[4]s
		WHERE %[6]s AND CASE WHEN l.letter_done_at IS NULL AND l.letter_rest -> 'event' IS NULL AND l.letter_rest -> 'sent' IS NULL
			AND l.letter_rest -> 'columns' IS NOT NULL THEN %[3]s IS NOT NULL AND (%[5]s) END`,
		st.outbox.Table.DeadLetters().SQL(), name, content, set, invalid, inRangeSQL)+st.andInShard())
	if err != nil {
		return fmt.Errorf("convert the dead letters of invalid messages: %w", err)
	}

	return nil
}
