package migrations

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/slot"
)

// emptiedByRecreation reports whether the publication has no tables, and the outbox was created after Up had applied m,
// the publication's migration. An older outbox was removed on purpose. The transaction that created a table is the one
// that wrote the catalog rows of its system columns, which ALTER TABLE does not update.
func emptiedByRecreation(ctx context.Context, conn *pgx.Conn, o Options, m Migration) (emptied bool, err error) {
	err = conn.QueryRow(ctx, `select exists (select from pg_publication p, pg_attribute a, `+history(o.Table.Schema)+` h
		where p.pubname = $1 and not p.puballtables and not exists (select from pg_publication_rel r where r.prpubid = p.oid)
			and not exists (select from pg_publication_tables t where t.pubname = p.pubname)
			and a.attrelid = to_regclass($2) and a.attname = 'ctid' and h.version = $3 and h.makes = $4 and age(a.xmin) < age(h.xmin))`,
		o.Publication, o.Table.SQL(), m.version, m.Makes).Scan(&emptied)
	if err != nil {
		err = fmt.Errorf("look up the publication: %w", err)
	}
	return emptied, err
}

// planPublicationRepair makes the migration of the publication pending again if Up has applied it and the outbox was then
// recreated. The migration reuses the empty publication. The relay then warns that the publication was redefined.
func planPublicationRepair(ctx context.Context, conn *pgx.Conn, o Options, step Step) (Step, error) {
	if step.State != Applied {
		return step, nil
	}

	if emptied, err := emptiedByRecreation(ctx, conn, o, step.Migration); !emptied {
		return step, err
	}

	step.State = Pending
	step.repairs = true
	step.Notes = append(step.Notes, "adds the table again, because it was recreated; this does not restore a row filter",
		"rows that the new table already has are not in the stream: with RELAY_AFTER_PUBLISH=keep, find them with walrelay audit")
	return step, nil
}

// alteration assumes that the publication has a slot, because Options does not name one.
func alteration(conn *pgx.Conn, o Options) slot.Alteration {
	return slot.Alteration{Version: postgres.ServerVersion(conn.PgConn()), Table: o.Table.SQL()}
}

// lockForReuse takes the locks that m needs if it will add the table to an existing publication. It does so even if
// the database has no slot, because one can be created while the migration waits for its own lock.
func lockForReuse(ctx context.Context, conn *pgx.Conn, o Options, m Migration) error {
	locks := alteration(conn, o).Locks()
	if m.version != publicationVersion || len(locks) == 0 {
		return nil
	}

	var exists bool
	if err := conn.QueryRow(ctx, "select exists (select from pg_publication where pubname = $1)", o.Publication).Scan(&exists); err != nil {
		return fmt.Errorf("look up the publication: %w", err)
	}
	if !exists {
		return nil
	}

	err := conn.PgConn().Exec(ctx, strings.Join(locks, "; ")).Close()
	if postgres.IsLockTimeout(err) {
		return fmt.Errorf("lock out the writers of %s (repeat the command after a lock timeout): %w", o.Table, err)
	}
	return explain(err, o)
}
