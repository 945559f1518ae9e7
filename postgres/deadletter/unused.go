package deadletter

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/table"
)

// CheckUnused is for a relay that runs without the dead-letter table. It returns a *postgres.FatalError
// if dead letters wait there: they would never be published, and newer events would overtake them. why
// is the reason that ReadSchema gave, or "" if the relay is configured to halt.
//
// warning is set if the table may have rows and the role cannot read it.
func (st Store) CheckUnused(ctx context.Context, conn *pgx.Conn, why string) (warning string, err error) {
	name := st.outbox.Table.DeadLetters()
	used, readable, err := st.usage(ctx, conn)
	switch {
	case err != nil:
		return "", err
	case !used:
		return "", nil
	case !readable:
		return fmt.Sprintf("role %q cannot read table %s: if dead letters wait there, they are not published and newer events overtake them",
			st.outbox.Database.User, name), nil
	}

	var waiting int
	err = postgres.Prepared(ctx, conn, "/* walrelay:letters-waiting */ SELECT count(*) FROM "+name.SQL()+
		" WHERE letter_done_at IS NULL AND letter_request IS DISTINCT FROM 'discard'"+st.andInShard()).Scan(&waiting)
	switch {
	case err != nil:
		return "", fmt.Errorf("count the rows of %s: %w", name, err)
	case waiting == 0:
		return "", nil
	case why != "":
		return "", &postgres.FatalError{Reason: fmt.Sprintf("dead letters wait in %s (%d), and the relay cannot use that table: %s", name, waiting, why)}
	}

	return "", &postgres.FatalError{
		Reason: fmt.Sprintf("dead letters wait in %s (%d), and a relay that halts instead of dead-lettering would never publish them", name, waiting),
		Remedy: "run with RELAY_ON_POISON=dead-letter (and RELAY_KEEP_DEAD_LETTERS=true with keep) until " + st.outbox.Command("dead-letter list") + " shows none",
	}
}

// MayHaveReadableRows reports whether the dead-letter table is worth reading for a relay that runs without it.
func (st Store) MayHaveReadableRows(ctx context.Context, conn *pgx.Conn) (bool, error) {
	used, readable, err := st.usage(ctx, conn)
	return used && readable, err
}

// ReadUnusedSchema is ReadSchema for a relay that runs without the dead-letter table. It returns nil unless that
// table has rows, and fits the relay's column settings.
func (st Store) ReadUnusedSchema(ctx context.Context, conn *pgx.Conn, info table.Info) (*Schema, error) {
	schema, why, err := st.readSchema(ctx, conn, info, readableSQL)
	if err != nil {
		return nil, err
	}
	if why != "" || !schema.HasRows {
		return nil, nil
	}
	return &schema, nil
}

// usage reports whether the dead-letter table may have rows, and whether the role can read them all.
func (st Store) usage(ctx context.Context, conn *pgx.Conn) (used, readable bool, err error) {
	name := st.outbox.Table.DeadLetters()
	err = postgres.Prepared(ctx, conn, `/* walrelay:letters-used */
SELECT coalesce(bool_or(pg_relation_size(attrelid) > 0), false),
       coalesce(bool_or(has_table_privilege(attrelid, 'SELECT') AND NOT row_security_active(attrelid)), false)
FROM pg_attribute WHERE attrelid = to_regclass($1) AND attname = $2`, name.SQL(), RequiredColumn).Scan(&used, &readable)
	if err != nil {
		return false, false, fmt.Errorf("look up table %s: %w", name, err)
	}
	return used, readable, nil
}
