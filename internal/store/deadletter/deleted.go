package deadletter

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/conn/postgres"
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
	kept := fmt.Sprintf("jsonb_build_object('message', w.record, 'missing', jsonb_build_object(%s))", strings.Join(missing, ", "))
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

// usedRecords returns the records of a statement that belong to deleted rows or logical messages.
func usedRecords(records []string) []string {
	return slices.DeleteFunc(slices.Clone(records), func(record string) bool { return record == "" })
}

// prepare implements checkpoint.DeadLetterColumns.Prepare.
func (s *Schema) prepare(ctx context.Context, conn *pgx.Conn, records []string) error {
	switch {
	case !s.hasRest:
		return s.checkEssentials(usedRecords(records))
	case s.store.outbox.MessagePrefix != "":
		return s.prepareMessages(ctx, conn, records)
	}
	return nil
}

// checkEssentials refuses a record that lacks an essential column, for a table that has no letter_rest to keep it in.
func (s *Schema) checkEssentials(records []string) error {
	o := s.store.outbox
	for _, record := range records {
		var values map[string]*string
		if err := json.Unmarshal([]byte(record), &values); err != nil {
			return fmt.Errorf("read a streamed row: %w", err)
		}

		for _, e := range s.essentials {
			if _, found := values[e.column]; !found {
				return &postgres.FatalError{
					Reason: fmt.Sprintf("table %s is too old to store a deleted row that predates column %q", o.Table.DeadLetters(), e.column),
					Remedy: "run " + o.Command("migrate up"),
				}
			}
		}
	}
	return nil
}
