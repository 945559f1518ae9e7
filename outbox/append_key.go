package outbox

import (
	"encoding/hex"
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"
)

// The key's column can be text or bytea, and neither the Appender nor every driver knows which. Most
// keys mean the same to both types. The others are sent in hexadecimal, and PostgreSQL converts them.

// needsHex reports whether a string parameter could not carry the key to a bytea column, whose input
// function reads backslashes as escapes.
func needsHex(key any) bool {
	text, _ := key.(string)
	return !isText(text) || strings.Contains(text, `\`)
}

func isText(key string) bool { return utf8.ValidString(key) && !strings.Contains(key, "\x00") }

// hexKey returns the argument for hexKeySQL.
func hexKey(key any) any {
	if text, ok := key.(string); ok {
		return `\x` + hex.EncodeToString([]byte(text))
	}
	return nil
}

// hexKeySQL returns an expression of the key column's type for a parameter from hexKey. A cast would
// have to name that type, whereas json_populate_record finds it. COALESCE resolves a domain to its
// base type, and ROW keeps the NOT NULL domains of other columns from being checked.
func (a *Appender) hexKeySQL(param string) string {
	name := "E'" + strings.NewReplacer(`\`, `\\`, `'`, `''`).Replace(a.columns.PartitionKey) + "'"
	return fmt.Sprintf("(pg_catalog.json_populate_record(ROW((NULL::%[1]s).*)::%[1]s, pg_catalog.json_build_object(%[3]s, "+
		"CASE pg_catalog.pg_typeof(COALESCE((NULL::%[1]s).%[2]s, NULL)) WHEN 'pg_catalog.bytea'::pg_catalog.regtype THEN %[4]s::pg_catalog.text "+
		"ELSE pg_catalog.convert_from(%[4]s::pg_catalog.text::pg_catalog.bytea, pg_catalog.pg_client_encoding()) END))).%[2]s",
		a.table.SQL(), pgx.Identifier{a.columns.PartitionKey}.Sanitize(), name, param)
}
