package harness

import (
	"strings"
	"testing"
)

// catalogSQL lists definitions without OIDs, so that two databases can be compared.
const catalogSQL = `WITH tables AS (
	SELECT * FROM pg_class WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'p', 'S') AND relname ~ '^(outbox|inbox|walrelay_state)'
)
SELECT string_agg(entry, E'\n' ORDER BY entry) FROM (
	SELECT concat_ws(' ', 'table', t.relname, t.relkind, t.reloptions, toast.reloptions, pg_get_partkeydef(t.oid), pg_get_expr(t.relpartbound, t.oid),
		ARRAY(SELECT privilege_type FROM aclexplode(t.relacl) WHERE grantee = 0))
	FROM tables t LEFT JOIN pg_class toast ON toast.oid = t.reltoastrelid
	UNION ALL
	SELECT concat_ws(' ', 'column', relname, attnum, attname, format_type(atttypid, atttypmod), attcollation::regcollation, attnotnull, attidentity,
		pg_get_expr(adbin, adrelid))
	FROM tables t JOIN pg_attribute ON attrelid = t.oid AND attnum > 0 LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
	UNION ALL
	SELECT concat_ws(' ', 'constraint', relname, conname, pg_get_constraintdef(c.oid)) FROM tables t JOIN pg_constraint c ON conrelid = t.oid
	UNION ALL
	SELECT pg_get_indexdef(indexrelid) FROM tables t JOIN pg_index ON indrelid = t.oid
	UNION ALL
	SELECT pg_get_triggerdef(g.oid) FROM tables t JOIN pg_trigger g ON tgrelid = t.oid AND NOT tgisinternal
	UNION ALL
	SELECT pg_get_functiondef(oid) || 'public: ' || has_function_privilege('public', oid, 'execute') FROM pg_proc WHERE pronamespace = 'public'::regnamespace
	UNION ALL
	SELECT concat_ws(' ', 'publication', prrelid::regclass, pubinsert, pubupdate, pubdelete, pubtruncate, pubviaroot)
	FROM pg_publication p JOIN pg_publication_rel ON prpubid = p.oid
) entries (entry)`

// Catalog describes walrelay's tables, functions and publications in the schema public. It omits the tables in which
// walrelay and other tools record their migrations, and the names of roles and publications.
func (db *Database) Catalog(t testing.TB) string {
	t.Helper()
	catalog := db.Text(t, catalogSQL)
	if catalog == "" {
		t.Fatal("the database has none of walrelay's objects")
	}
	return catalog
}

// SameCatalog reports the first difference between two results of Catalog.
func SameCatalog(t testing.TB, got, want string) {
	t.Helper()
	a := append(strings.Split(got, "\n"), "(end)")
	b := append(strings.Split(want, "\n"), "(end)")
	for i := range min(len(a), len(b)) {
		if a[i] != b[i] {
			t.Errorf("line %d of the catalog is\n%s\nwant\n%s", i+1, a[i], b[i])
			return
		}
	}
}
