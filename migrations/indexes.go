package migrations

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/deadletter"
)

// planIndexes leaves the indexes of the dead-letter table to its owner, if this role cannot create them. That is so if
// a relay has created the table. They only affect speed, so they must not block a deployment.
func planIndexes(ctx context.Context, conn *pgx.Conn, o Options, step Step) (Step, error) {
	name := o.Table.DeadLetters()
	var owner string
	var ownerCanCreate bool
	err := conn.QueryRow(ctx, `select relowner::regrole::text, has_schema_privilege(relowner, relnamespace, 'CREATE') from pg_class
		where oid = to_regclass($1) and not (pg_has_role(relowner, 'USAGE') and has_schema_privilege(relnamespace, 'CREATE'))`,
		name.SQL()).Scan(&owner, &ownerCanCreate)
	if errors.Is(err, pgx.ErrNoRows) {
		return step, nil
	}
	if err != nil {
		return step, fmt.Errorf("look up the owner of %s: %w", name, err)
	}

	statements, err := deadletter.For(o.relay(conn)).MissingIndexes(ctx, conn)
	if err != nil {
		return step, err
	}

	role := owner + " or a superuser"
	if !ownerCanCreate {
		role = "a superuser, or as " + owner + " with CREATE on the schema"
	}

	note := fmt.Sprintf("this role cannot index the table, which belongs to %s. The relay works without the indexes, but many dead letters "+
		"would delay all topics. Run as %s:", owner, role)
	for _, statement := range statements {
		note += postgres.ShowSQL("%s", statement)
	}

	step.leftToOwner = true
	step.Notes = append(step.Notes, note)
	return step, nil
}
