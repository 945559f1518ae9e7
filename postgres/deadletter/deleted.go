package deadletter

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// The dead letter of a deleted row is built from its WAL record, which has the columns and types of its time.

// keepRecordSQL adds w.record to the value of letter_rest if rebuilding the row could lose a part of the event: it lacks an
// essential column, or it lacks another mapped one and has a column that may be its predecessor.
func (s *Schema) keepRecordSQL(rest string) string {
	var essentials, mapped, present, missing []string
	for _, e := range s.essentials {
		essentials = append(essentials, e.column)
		missing = append(missing, fmt.Sprintf("'%s', w.record::json -> %s is null", e.field, postgres.Literal(e.column)))
	}
	for _, a := range s.outbox {
		present = append(present, a.Name)
		if s.isRead(a.Name) {
			mapped = append(mapped, a.Name)
		}
	}

	fits := fmt.Sprintf("(select array_agg(k) @> %s and (array_agg(k) @> %s or array_agg(k) <@ %s) from json_object_keys(w.record::json) k)",
		textArraySQL(essentials), textArraySQL(mapped), textArraySQL(present))

	incomplete := fmt.Sprintf("jsonb_build_object('message', w.record, 'missing', jsonb_build_object(%s))", strings.Join(missing, ", "))
	kept := fmt.Sprintf("case when w.record::jsonb ?& %s then jsonb_build_object('record', w.record) else %s end", textArraySQL(essentials), incomplete)
	return fmt.Sprintf("case when (case when w.record = '' then true else %[1]s end) then %[2]s else (coalesce(%[2]s::jsonb, '{}') || %[3]s)::json end",
		fits, rest, kept)
}

func textArraySQL(texts []string) string {
	literals := make([]string, len(texts))
	for i, text := range texts {
		literals[i] = postgres.Literal(text)
	}
	return "array[" + strings.Join(literals, ", ") + "]::text[]"
}

// parseRecords returns the values of the deleted rows and logical messages among the records of a statement.
func parseRecords(records []string) (rows []map[string]*string, err error) {
	for _, record := range records {
		if record == "" {
			continue
		}

		var row map[string]*string
		if err := json.Unmarshal([]byte(record), &row); err != nil {
			return nil, fmt.Errorf("read a streamed row: %w", err)
		}
		rows = append(rows, row)
	}
	return rows, nil
}

// prepare implements settle.DeadLetterColumns.Prepare.
func (s *Schema) prepare(ctx context.Context, conn *pgx.Conn, records []string) error {
	if err := s.checkFindable(ctx, conn, records); err != nil {
		return err
	}

	if s.store.outbox.MessagePrefix != "" {
		return s.prepareMessages(ctx, conn, records)
	}
	return nil
}

// checkFindable refuses a record whose dead letter could not be found. Nothing else shows that a deleted row has one, so it
// would be written again and again.
func (s *Schema) checkFindable(ctx context.Context, conn *pgx.Conn, records []string) error {
	keys := s.keyColumns()
	if !slices.ContainsFunc(keys, keyColumn.hasChanged) {
		return nil
	}

	rows, err := parseRecords(records)
	if err != nil {
		return err
	}

	for _, k := range keys {
		var values []string
		for _, row := range rows {
			if value := row[k.Name]; value != nil {
				values = append(values, *value)
			}
		}

		if err := s.checkValues(ctx, conn, k, values); err != nil {
			return err
		}
	}
	return nil
}

// formerLabelsSQL returns the labels in the records $1 that the enum columns of table $2 no longer have.
const formerLabelsSQL = `/* walrelay:former-labels */ SELECT DISTINCT t.oid::regtype::text, r.value
FROM unnest($1::text[]) w (record), json_each_text(w.record::json) r, pg_attribute a, pg_type t
WHERE a.attrelid = $2 AND a.attname = r.key AND t.oid = a.atttypid AND t.typtype = 'e'
  AND r.value NOT IN (SELECT enumlabel FROM pg_enum WHERE enumtypid = t.oid) ORDER BY 1, 2`

// explainRebuild implements settle.DeadLetterColumns.Explain, for a deleted row with a value that the outbox no longer accepts.
func (s *Schema) explainRebuild(ctx context.Context, conn *pgx.Conn, records []string, failure error) error {
	records = slices.DeleteFunc(slices.Clone(records), func(record string) bool { return record == "" })
	if len(records) == 0 || !isRejectedValue(failure) {
		return failure
	}

	// The cause can also be a trigger, or a constraint of the dead-letter table.
	_, cause := postgres.Exec(ctx, conn, "/* walrelay:rebuild */ SELECT count("+s.Writes.FromRecord+") FROM unnest($1::text[]) w (record)", records)
	if !isRejectedValue(cause) {
		return failure
	}

	var enum, label string
	var additions []string
	err := postgres.Query(ctx, conn, formerLabelsSQL, records, s.info.TableOID).ForEach([]any{&enum, &label}, func() error {
		additions = append(additions, fmt.Sprintf("ALTER TYPE %s ADD VALUE IF NOT EXISTS %s", enum, postgres.ShowLiteral(label)))
		return nil
	})
	if err != nil {
		return fmt.Errorf("look for former enum labels: %w", err)
	}

	remedy := "give that column a type that accepts the value, such as its former one, until the slot has caught up"
	if len(additions) > 0 {
		remedy = "add the former label again:" + postgres.ShowSQL("%s", strings.Join(additions, "; "))
	}

	return &postgres.FatalError{
		Reason: fmt.Sprintf("a deleted row needs a dead letter, but no longer fits the columns of table %s", s.store.outbox.Table),
		Remedy: remedy,
		Err:    cause,
	}
}

func isRejectedValue(err error) bool {
	return postgres.HasCode(err, postgres.ClassDataException, postgres.ClassIntegrityConstraint)
}
