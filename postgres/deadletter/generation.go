package deadletter

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/outbox"
	"walrelay/postgres/settle"
	"walrelay/postgres/table"
)

// If only an integer identifies outbox rows, a restart of the id sequence can give a new row the id
// of an old dead letter. To tell them apart, each dead letter stores in letter_rest its generation,
// a number that changes with every restart (checkpoint.Generation).

const (
	// storedGeneration is the name of the generation in Schema.Columns.
	storedGeneration = "letter_id_generation"
	// generationPrefix precedes the generation in Event.Ref, so that it is not taken for an id.
	generationPrefix = "g"
)

// generationSQL returns an SQL expression for the generation of a dead letter. It yields the
// expression absent if an earlier release wrote the dead letter without one.
func generationSQL(alias, absent string) string {
	return fmt.Sprintf("coalesce((%s.letter_rest ->> 'id_generation')::bigint, %s)", alias, absent)
}

// trackGenerations adds the generation to the columns that are written and read.
func (s *Schema) trackGenerations(target settle.Target) {
	w := &s.Writes
	rest := &w.Values[slices.Index(w.Names, "letter_rest")]
	*rest = fmt.Sprintf("(coalesce(%s::jsonb, '{}') || jsonb_build_object('id_generation', (%s)::text))::json", *rest, target.DeadLetterGenerationSQL())
	s.Columns = append(s.Columns, decoder.Column{Name: storedGeneration, TypeOID: pgtype.TextOID})
	s.DecoderOptions.SecondaryKey = storedGeneration
}

func (s *Schema) tracksGenerations() bool { return s.DecoderOptions.SecondaryKey == storedGeneration }

// RowOf returns the identity of a dead letter that was read with Columns.
func (s *Schema) RowOf(ev *outbox.Event) checkpoint.Row {
	row := checkpoint.RowOf(ev)
	if !s.tracksGenerations() {
		return row
	}

	id, text := row.Keys()
	generation, err := strconv.ParseUint(strings.TrimPrefix(text, generationPrefix), 10, 32)
	if err != nil {
		generation = uint64(checkpoint.UnknownGeneration)
	}
	return s.Keys.Row(id, id).WithOrigin(checkpoint.Generation(generation), 0)
}

// andCurrentGeneration returns an SQL conjunct that excludes dead letters known to predate a
// restart of the ids, or "" if the table needs none.
func (s *Schema) andCurrentGeneration(alias string, info table.Info) string {
	current := info.IDGeneration.SQL
	if current == "" {
		return ""
	}
	return " AND " + generationSQL(alias, current) + " = " + current
}
