package deadletter

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// index is one of the partial indexes of migration 0007. They are recognised by their predicates, because a table
// keeps the names of its indexes if it is renamed. The planner cannot look into a CASE, so a statement that repeats
// the predicate can use no other partial index, however small outdated statistics make that look.
type index struct {
	columns   string
	predicate string
	pattern   string // matches the predicate as PostgreSQL prints it
}

var (
	// blockersIndex finds the dead letters that block a key. Those with an unknown key have a NULL hash.
	blockersIndex = index{
		columns: "hashtextextended(letter_key, 0), (letter + 0)",
		predicate: "CASE WHEN letter_done_at IS NULL AND letter_reason = 'poison' AND letter_request IS DISTINCT FROM 'retry' " +
			"THEN letter_key IS NOT NULL OR letter_rest -> 'key_unknown' IS NOT NULL END",
		pattern: "%CASE%letter_rest%key_unknown%",
	}

	// queuedIndex omits the poison rows that wait for an operator, so that each batch of a background retry need not skip them.
	queuedIndex = index{
		columns:   "letter",
		predicate: "CASE WHEN letter_done_at IS NULL THEN letter_reason <> 'poison' OR letter_request = 'retry' END",
		pattern:   "%CASE%letter_reason <>%letter_request%",
	}
)

// coversSQL returns the predicate for the dead letter with an alias.
func (idx index) coversSQL(alias string) string {
	return strings.ReplaceAll(idx.predicate, "letter_", alias+".letter_")
}

// fromCatalogSQL returns the FROM and WHERE clauses that find the index, valid or not, on the table $1.
func (idx index) fromCatalogSQL() string {
	return "FROM pg_index WHERE indrelid = to_regclass($1) AND pg_get_expr(indpred, indrelid) LIKE " + postgres.Literal(idx.pattern)
}

// indexedSQL returns the condition that the table $1 has both indexes.
func indexedSQL() string {
	return fmt.Sprintf("EXISTS (SELECT %s AND indisvalid) AND EXISTS (SELECT %s AND indisvalid)", blockersIndex.fromCatalogSQL(), queuedIndex.fromCatalogSQL())
}

// MissingIndexes returns a statement for each index that is missing or invalid, which builds it without blocking the relay.
func (st Store) MissingIndexes(ctx context.Context, conn *pgx.Conn) (statements []string, err error) {
	name := st.outbox.Table.DeadLetters()
	for _, idx := range []index{blockersIndex, queuedIndex} {
		var valid bool
		var existing *string
		sql := "SELECT coalesce(bool_or(indisvalid), false), min(indexrelid::regclass::text) " + idx.fromCatalogSQL()
		switch err := postgres.Query(ctx, conn, sql, name.SQL()).Scan(&valid, &existing); {
		case err != nil:
			return nil, fmt.Errorf("look up the indexes of %s: %w", name, err)
		case valid:
		case existing != nil:
			statements = append(statements, "REINDEX INDEX CONCURRENTLY "+*existing)
		default:
			statements = append(statements, fmt.Sprintf("CREATE INDEX CONCURRENTLY ON %s (%s) WHERE %s", name.SQL(), idx.columns, idx.predicate))
		}
	}
	return statements, nil
}

// largeTable is the size in bytes from which the migration's CREATE INDEX would block the relay noticeably.
const largeTable = 32 << 20

// NeedsConcurrentBuild reports whether the statements of MissingIndexes are preferable to the migration. They
// need the column of migration 0006.
func (st Store) NeedsConcurrentBuild(ctx context.Context, conn *pgx.Conn) (large bool, err error) {
	name := st.outbox.Table.DeadLetters()
	err = postgres.Query(ctx, conn, `SELECT pg_relation_size(to_regclass($1)) >= $2
  AND EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass($1) AND attname = 'letter_rest')`, name.SQL(), largeTable).Scan(&large)
	if err != nil {
		return false, fmt.Errorf("read the size of %s: %w", name, err)
	}
	return large, nil
}
