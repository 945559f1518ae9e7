package marking

import (
	"context"
	"fmt"

	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// relayRolesSQL lists the roles that were granted what only a relay of this outbox needs together: UPDATE on
// the state table $2, and SELECT on the outbox $1. For each it returns what it lacks: UPDATE on which of the
// columns $4, DELETE, the use of the dead-letter table $3, and the name of that table's sequence.
const relayRolesSQL = `
SELECT r.oid::regrole::text,
       ARRAY(SELECT name FROM unnest($4::text[]) name LEFT JOIN pg_attribute a ON a.attrelid = $1 AND a.attname = name
             WHERE NOT coalesce(has_column_privilege(r.oid, a.attrelid, a.attnum, 'UPDATE'), has_table_privilege(r.oid, $1::oid, 'UPDATE'))),
       NOT has_table_privilege(r.oid, $1::oid, 'DELETE'),
       EXISTS (SELECT FROM unnest('{SELECT, INSERT, UPDATE, DELETE}'::text[]) p WHERE NOT has_table_privilege(r.oid, to_regclass($3), p)),
       coalesce((SELECT s FROM pg_get_serial_sequence(to_regclass($3)::text, 'letter') s WHERE NOT has_sequence_privilege(r.oid, s, 'UPDATE')), '')
FROM pg_roles r WHERE has_table_privilege(r.oid, $1::oid, 'SELECT') AND r.oid IN (
  SELECT g.grantee FROM pg_class c, aclexplode(c.relacl) g WHERE c.oid = to_regclass($2) AND g.privilege_type = 'UPDATE')
ORDER BY 1`

// readGrants finds the privileges that the relay's role lacks. The command runs as the table's owner, so
// DATABASE_URL does not name that role.
func (s *survey) readGrants(ctx context.Context) error {
	o := &s.marks
	f := &s.inputs
	updated := table.StatusColumns(o.Published)
	for _, name := range []string{o.Columns.PublishedAt, o.Columns.Attempts, o.Columns.Error} {
		if name != "" && (name == f.addPublishedAt || s.info.HasColumn(name)) {
			updated = append(updated, name)
		}
	}

	var role, sequence string
	var columns []string
	var noDelete, noDeadLetters bool
	grant := func(privileges, on string) {
		f.grants = append(f.grants, ifPresent(fmt.Sprintf("GRANT %s ON %s TO %s", privileges, on, role)))
	}
	deadLetters := o.Table.DeadLetters().SQL()
	rows := postgres.Query(ctx, s.conn, relayRolesSQL, s.info.TableOID, state.For(o).SQLName(), deadLetters, updated)
	err := rows.ForEach([]any{&role, &columns, &noDelete, &noDeadLetters, &sequence}, func() error {
		if len(columns) > 0 {
			grant("UPDATE ("+postgres.IdentList(columns)+")", o.Table.SQL())
		}
		if noDelete && s.Retention {
			grant("DELETE", o.Table.SQL())
		}
		if noDeadLetters {
			grant("SELECT, INSERT, UPDATE, DELETE", deadLetters)
		}
		if sequence != "" {
			grant("UPDATE", "SEQUENCE "+sequence)
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("read the privileges of the relay's role: %w", err)
	}

	return nil
}

// ifPresent skips a GRANT in a database that lacks the role or the relay's tables, as a developer's does if the
// printed SQL has become a migration. It avoids dollar quotes, inside which Liquibase would split the statement.
func ifPresent(grant string) string {
	return "DO " + postgres.Literal("BEGIN "+grant+"; EXCEPTION WHEN undefined_object OR undefined_table THEN RAISE NOTICE USING MESSAGE = SQLERRM; END")
}
