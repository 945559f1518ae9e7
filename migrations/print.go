package migrations

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/conn/searchpath"
)

// publicationVersion is the migration that creates the publication.
const publicationVersion = 2

// Print returns the SQL of all migrations that the options select, for another migration tool.
func Print(o Options) (string, error) {
	if err := o.checkNewTable(); err != nil {
		return "", err
	}
	all, err := All(o)
	if err != nil {
		return "", err
	}
	return script(o, slices.DeleteFunc(all, func(m Migration) bool { return !o.wants(m) })), nil
}

// PrintMissing returns the SQL of the migrations that Up would apply.
func PrintMissing(ctx context.Context, conn *pgx.Conn, o Options) (_ string, err error) {
	restore, err := postgres.PinSearchPath(ctx, conn)
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, restore()) }()
	steps, err := Status(ctx, conn, o)
	if err != nil {
		return "", err
	}
	var missing []Migration
	for _, s := range steps {
		if s.State == Pending {
			missing = append(missing, s.Migration)
		}
	}
	if len(missing) == 0 {
		return "-- Nothing is missing: all migrations are applied.\n", nil
	}
	o, err = o.resolvePublication(ctx, conn)
	if err != nil {
		return "", err
	}
	return script(o, missing), nil
}

func script(o Options, all []Migration) string {
	var parts []string
	for _, m := range all {
		parts = append(parts, "-- "+m.Name+"\n"+executable(o, m))
	}
	return strings.Join(parts, "\n")
}

// executable returns the SQL of a migration in a form that is safe with the application's search_path.
// The numbered files use unqualified names. The installers of functions pin the path themselves, after
// they have read it.
func executable(o Options, m Migration) string {
	switch m.Version {
	case functionsVersion:
		return m.SQL
	case publicationVersion:
		m.SQL = reuseEmptyPublication(o, m.SQL)
	}
	return searchpath.PinnedBlock(m.SQL)
}

// reuseEmptyPublication wraps CREATE PUBLICATION so that it can run again after a migration tool
// has dropped the schema, which leaves the publication empty. An existing publication with tables
// may belong to another outbox and remains an error.
func reuseEmptyPublication(o Options, sql string) string {
	comment, create, _ := strings.Cut(sql, "\n\n")
	return fmt.Sprintf(`%s

do $walrelay$
begin
-- A publication belongs to the database, so DROP SCHEMA leaves it in place, empty.
if exists (select from pg_publication p where pubname = %s and pubinsert and pubviaroot
    and not exists (select from pg_publication_tables t where t.pubname = p.pubname)) then
  alter publication %s add table %s;
  return;
end if;
%send
$walrelay$;
`, comment, literal(o.Publication), quote(o.Publication), o.Table.SQL(), create)
}
