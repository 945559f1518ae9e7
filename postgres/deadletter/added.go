package deadletter

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/postgres"
	"walrelay/postgres/table"
)

// A dead letter lacks the columns that the outbox has gained since it was written. It is published with
// the value of its outbox row, like a row that has waited in the slot. If there is no such row, it gets the
// constant default that ADD COLUMN has given to the existing rows. That default never serves as the payload or aggregate id.

// addedSQL returns the value, as text, of an outbox column without a dead-letter column. It is NULL if
// letter_rest has a value for that column, even a NULL one.
func (s *Schema) addedSQL(alias string, a attribute) string {
	value := s.existingRowsSQL(a)
	if a.Name == s.names.EventID {
		value = s.substituteEventIDSQL(alias, a)
	}

	if same, err := s.store.sameRowSQL(s, s.info, alias); err == nil { // the array tells a NULL from a missing row
		value = fmt.Sprintf("(coalesce((select array[%s] from %s t where %s limit 1), array[%s]))[1]",
			printSQL("t."+postgres.Ident(a.Name)), s.store.outbox.Table.SQL(), same, value)
	}

	if a.Name == s.names.EventID { // an event needs one, so it can also be supplied in the outbox later
		return value
	}

	if s.isEssential(a.Name) { // the outbox row has the default too, if the migration has filled only the pending rows
		value = fmt.Sprintf("nullif(%s, %s)", value, s.existingRowsSQL(a))
	}

	name := postgres.Literal(a.Name)
	stored := ""
	if field := s.fieldOf(a.Name); field != "" {
		stored = fmt.Sprintf(", %[1]s.letter_rest #> '{event,%[2]s}', %[1]s.letter_rest #> '{event,%[2]s_hex}'", alias, field)
	}

	return fmt.Sprintf("case when coalesce(%[1]s.letter_rest #> array['columns', %[2]s], %[1]s.letter_rest #> array['fields', %[2]s]%[3]s) is null then %[4]s end",
		alias, name, stored, value)
}

// existingRowsSQL returns the default with which a column was added. PostgreSQL records it until the table is
// rewritten, and for a partitioned table only in the partitions.
func (s *Schema) existingRowsSQL(a attribute) string {
	return fmt.Sprintf(`(select min(array_to_string(attmissingval, '')) from pg_attribute where attname = %[1]s and atthasmissing
		and attrelid = any (%[2]d::oid || array(select inhrelid from pg_inherits where inhparent = %[2]d::oid)))`, postgres.Literal(a.Name), s.info.TableOID)
}

// substituteEventIDSQL returns the event id of a dead letter that predates that column and has no outbox row.
// It is the row id, as it would have been before, or a UUID that is derived from it.
func (s *Schema) substituteEventIDSQL(alias string, a attribute) string {
	id := s.valueSQL(alias, s.names.ID)
	if a.OID != pgtype.UUIDOID {
		return id
	}
	return fmt.Sprintf("left(%s, 32)::uuid::text", digestSQL("concat_ws('/', current_database(), "+postgres.Literal(s.store.outbox.Table.SQL())+", "+id+")"))
}

// CheckNewColumns returns an error if the dead-letter table exists, but could not store a column that is added to the outbox.
func (st Store) CheckNewColumns(ctx context.Context, conn *pgx.Conn) error {
	_, deadLetters, err := st.outbox.ReadAttributes(ctx, conn)
	if err != nil {
		return err
	}
	if table.DeadLetterNameTaken(deadLetters) {
		return st.outbox.NameTakenError()
	}
	if isOutdated(deadLetters) {
		return st.outdatedError()
	}
	return nil
}
