package deadletter

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/postgres"
	"walrelay/postgres/settle"
)

// A dead letter is found by the values that identify its outbox row, in the outbox's types. If a migration has changed such a type,
// the dead-letter column may hold NULL or another value. The dead letter would then never be marked as published, and be sent without end.

// keyColumn is a column that identifies rows, in both tables.
type keyColumn struct {
	settle.Key
	outbox, deadLetter attribute
	field              string
}

func (s *Schema) keyColumns() (columns []keyColumn) {
	keys := s.info.Model.Keys
	for _, key := range slices.Compact([]settle.Key{keys.ID, keys.SecondaryKey}) {
		a, _ := s.outboxColumn(key.Name)
		columns = append(columns, keyColumn{Key: key, outbox: a, deadLetter: s.pairs[key.Name], field: s.fieldOf(key.Name)})
	}
	return columns
}

// wantedType returns the type that a new dead-letter table would have, or a wider one.
func (k keyColumn) wantedType() string {
	switch {
	case isInteger(k.outbox.OID):
		return "bigint"
	case k.outbox.OID == pgtype.VarcharOID:
		return "text"
	}
	return k.outbox.Type
}

func (k keyColumn) hasChanged() bool {
	return k.deadLetter.Type != k.outbox.Type && k.deadLetter.Type != k.wantedType()
}

// goesToRest reports whether new values are stored in letter_rest instead of the column.
func (k keyColumn) goesToRest() bool {
	return convertSQL("value", k.outbox, k.deadLetter) == ""
}

// unfindableSQL returns the condition that a dead letter does not match the value that is read from it. One without any
// value is undecodable, and so is never published.
func (s *Schema) unfindableSQL(alias string, k keyColumn) string {
	column := alias + "." + postgres.Ident(k.deadLetter.Name)
	value := s.valueSQL(alias, k.Name)
	if k.Name == s.names.ID && s.Writes.Displace {
		value = s.valueSQL(alias, storedID)
	}

	if !k.hasChanged() {
		return column + " is null and " + value + " is not null"
	}
	return "(" + k.Operators.Equal(column, value+"::"+k.Type) + ") is not true and " + value + " is not null"
}

// checkValues returns a *postgres.FatalError if the two types cannot be compared, or if a dead letter with one of the values could not be found.
func (s *Schema) checkValues(ctx context.Context, conn *pgx.Conn, k keyColumn, values []string) error {
	if !k.hasChanged() {
		return nil
	}

	value := "v::" + k.Type
	stored := convertSQL(value, k.outbox, k.deadLetter)
	if k.goesToRest() {
		stored = "nullif(v, v)"
	}

	var lost bool
	found := k.Operators.Equal(stored+"::"+k.deadLetter.Type, value)
	sql := "/* walrelay:findable */ SELECT EXISTS (SELECT FROM unnest($1::text[]) v WHERE (" + found + ") IS NOT TRUE)"
	err := postgres.Query(ctx, conn, sql, values).Scan(&lost)
	switch {
	case lost, IsTypeMismatch(err):
		return s.identityError(k)
	case err != nil:
		return fmt.Errorf("check column %q of the dead-letter table: %w", k.deadLetter.Name, err)
	}
	return nil
}

// IsTypeMismatch reports whether a statement may have failed because the two tables have different types.
func IsTypeMismatch(err error) bool {
	return postgres.HasCode(err, pgerrcode.UndefinedFunction, pgerrcode.DatatypeMismatch, pgerrcode.CannotCoerce)
}

// CheckComparable returns a *postgres.FatalError if no dead letter can be compared with an outbox row.
func (s *Schema) CheckComparable(ctx context.Context, conn *pgx.Conn) error {
	for _, k := range s.keyColumns() {
		if err := s.checkValues(ctx, conn, k, nil); err != nil {
			return err
		}
	}
	return nil
}

// CheckIdentity returns a *postgres.FatalError if a new or waiting dead letter could not be found again. It reads all that wait.
func (s *Schema) CheckIdentity(ctx context.Context, conn *pgx.Conn) error {
	name := s.store.outbox.Table.DeadLetters()
	for _, k := range s.keyColumns() {
		if k.goesToRest() {
			return s.identityError(k)
		}
		if err := s.checkValues(ctx, conn, k, k.samples(time.Now().Year())); err != nil {
			return err
		}

		var lost bool
		sql := fmt.Sprintf("SELECT EXISTS (SELECT FROM %s l WHERE letter_done_at IS NULL AND %s)", name.SQL(), s.unfindableSQL("l", k))
		if err := postgres.Query(ctx, conn, sql).Scan(&lost); err != nil {
			return fmt.Errorf("read %s: %w", name, err)
		}
		if lost {
			return s.identityError(k)
		}
	}
	return nil
}

// samples returns values that a conversion would round or shift. A time zone may equal UTC in only one season.
func (k keyColumn) samples(year int) []string {
	if !isTimestamp(k.outbox.OID) {
		return nil
	}
	return []string{fmt.Sprintf("%d-01-15 12:00:00.111111", year), fmt.Sprintf("%d-07-15 12:00:00.111111", year)}
}

func (s *Schema) identityError(k keyColumn) error {
	name := s.store.outbox.Table.DeadLetters()
	cause := "it is NULL in some of them"
	if k.hasChanged() {
		cause = fmt.Sprintf("its type is %s, but that in the outbox is %s", k.deadLetter.Type, k.outbox.Type)
	}

	statement := fmt.Sprintf("ALTER TABLE %s ALTER %s TYPE %s USING %s", name.SQL(), postgres.Ident(k.deadLetter.Name), k.wantedType(), s.restoredSQL(k))
	if k.goesToRest() && !isTimestamp(k.deadLetter.OID) {
		statement = s.deleteCopiesSQL(k) + "; " + statement
	}

	return &postgres.FatalError{
		Reason: fmt.Sprintf("column %q of table %s cannot identify dead letters: %s", k.deadLetter.Name, name, cause),
		Remedy: "while no relay runs, convert the column as the table's owner:" + postgres.ShowSQL("%s", statement),
	}
}

// restoredSQL returns the value of a key column in its wantedType, including one that is stored in letter_rest.
func (s *Schema) restoredSQL(k keyColumn) string {
	value := "coalesce(" + postgres.Ident(k.deadLetter.Name) + "::text, " + k.inRestSQL("letter_rest") + ")"

	zone := postgres.ShowLiteral(s.info.Definition.Zone.String())
	switch {
	case k.deadLetter.OID == pgtype.TimestampOID && k.outbox.OID == pgtype.TimestamptzOID:
		return value + "::timestamp AT TIME ZONE " + zone
	case k.deadLetter.OID == pgtype.TimestamptzOID && k.outbox.OID == pgtype.TimestampOID:
		return value + "::timestamptz AT TIME ZONE " + zone
	}
	return value + "::" + k.wantedType()
}

// inRestSQL returns the text of a value that is stored in letter_rest.
func (k keyColumn) inRestSQL(rest string) string {
	if k.outbox.OID == pgtype.ByteaOID {
		return fmt.Sprintf(`('\x' || (%s #>> '{event,%s_hex}'))`, rest, k.field)
	}
	return fmt.Sprintf("%s #>> '{event,%s}'", rest, k.field)
}

// deleteCopiesSQL returns the statement that keeps one dead letter of each row. The unique index does not apply to a NULL, so a row
// that was read twice has two, which would fail the conversion. The first is kept, unless only a later one is still open.
func (s *Schema) deleteCopiesSQL(k keyColumn) string {
	var keys []string
	for _, key := range s.keyColumns() {
		keys = append(keys, postgres.Ident(key.deadLetter.Name), key.inRestSQL("letter_rest"))
	}

	return fmt.Sprintf("DELETE FROM %[1]s WHERE letter IN (SELECT letter FROM (SELECT letter, row_number() OVER "+
		"(PARTITION BY %[2]s, letter_position ORDER BY letter_done_at IS NOT NULL, letter) AS n FROM %[1]s WHERE %[3]s IS NOT NULL) copies WHERE n > 1)",
		s.store.outbox.Table.DeadLetters().SQL(), strings.Join(keys, ", "), k.inRestSQL("letter_rest"))
}
