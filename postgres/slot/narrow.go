package slot

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// replacesComment starts the comment from which Status reads state.PublicationVersion.Replaces.
const replacesComment = "walrelay: replaces "

// Scope is what a publication sends besides the inserts into the outbox. It is zero if there is no publication.
type Scope struct {
	OtherTables  bool     // it includes other tables, or would include new ones
	OtherChanges bool     // it publishes updates, deletes or truncates
	ColumnList   bool     // it would omit a new column of the outbox
	otherSlots   []string // PostgreSQL does not record which publications these are read with
	owner        string   // quoted

	allTables bool
}

// ReadScope reads the scope of the publication.
func (m *Manager) ReadScope(ctx context.Context, conn *pgx.Conn, table uint32) (s Scope, err error) {
	err = postgres.Query(ctx, conn, `/* walrelay:publication-scope */
SELECT p.puballtables OR EXISTS (SELECT FROM pg_depend d WHERE d.refclassid = 'pg_publication'::regclass AND d.refobjid = p.oid
                                 AND d.objid IS DISTINCT FROM r.oid),
       p.pubupdate OR p.pubdelete OR p.pubtruncate, to_jsonb(r)->>'prattrs' IS NOT NULL,
       ARRAY(SELECT slot_name::text FROM pg_replication_slots WHERE database = current_database() AND plugin = 'pgoutput' AND slot_name <> $3 ORDER BY 1),
       p.pubowner::regrole::text, p.puballtables
FROM pg_publication p LEFT JOIN pg_publication_rel r ON r.prpubid = p.oid AND r.prrelid = $2 WHERE p.pubname = $1`,
		m.Names.Publication(), table, m.Names.Slot()).Scan(&s.OtherTables, &s.OtherChanges, &s.ColumnList, &s.otherSlots, &s.owner, &s.allTables)
	if err != nil && !errors.Is(err, pgx.ErrNoRows) {
		return s, fmt.Errorf("read the tables of publication %q: %w", m.Names.Publication(), err)
	}
	return s, nil
}

// NarrowAdvice must precede NarrowSQL. Only the operator can know who else reads the publication.
func (s Scope) NarrowAdvice() string {
	others := ""
	if len(s.otherSlots) > 0 {
		others = ", such as that of slot " + strings.Join(s.otherSlots, " or ")
	}
	return fmt.Sprintf("first make sure that it has no other reader%s, which would silently lose its changes "+
		"(this server cannot see the slots on its standbys); then run as role %s, and repeat after a lock timeout:", others, s.owner)
}

// NarrowSQL returns a transaction that restricts the publication to inserts into the outbox.
func (m *Manager) NarrowSQL(s Scope, rowFilter string) string {
	return "BEGIN; " + strings.Join(m.narrowStatements(s, rowFilter), "; ") + "; COMMIT"
}

// narrowStatements work with any search_path.
//
// They lock the table, because pgoutput caches publications across transactions: it could judge the
// rows of a writer that spans the change by a mixture of both definitions, and omit them.
//
// FOR ALL TABLES cannot be altered. The publication that replaces it names its predecessor in a
// comment, so that the relay does not report a gap.
func (m *Manager) narrowStatements(s Scope, rowFilter string) []string {
	name := postgres.Ident(m.Names.Publication())
	table := m.Outbox.Table.SQL()
	all := postgres.LockBrieflySQL(table)
	if s.allTables {
		literal := postgres.Literal(m.Names.Publication())
		return append(all, postgres.DoBlock(fmt.Sprintf(
			"DECLARE note pg_catalog.text := (SELECT pg_catalog.concat('%[1]s', oid, '/', xmin) FROM pg_catalog.pg_publication "+
				"WHERE pubname OPERATOR(pg_catalog.=) %[2]s); "+
				"BEGIN DROP PUBLICATION %[3]s; CREATE PUBLICATION %[3]s FOR TABLE %[4]s WITH (%[5]s); ALTER PUBLICATION %[3]s OWNER TO %[6]s; "+
				"EXECUTE pg_catalog.format('COMMENT ON PUBLICATION %%I IS %%L', %[2]s, note); END",
			replacesComment, literal, name, table, publicationOptions, s.owner)))
	}

	if s.OtherChanges { // repeating the options would look like a change that was reverted
		all = append(all, fmt.Sprintf("ALTER PUBLICATION %s SET (publish = 'insert')", name))
	}
	if s.OtherTables && rowFilter != "" {
		all = append(all, "SET LOCAL search_path = pg_catalog, pg_temp")
		table = table + " WHERE (" + rowFilter + ")"
	}
	if s.OtherTables {
		all = append(all, fmt.Sprintf("ALTER PUBLICATION %s SET TABLE %s", name, table))
	}

	return all
}
