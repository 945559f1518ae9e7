package postgres

import (
	"regexp"
	"slices"
	"strings"
)

// LogSQL is InlineSQL for a log, which puts a backslash before each double quote. psql would reject that, so the
// statements keep only the quotes that their names need.
func LogSQL(message string) string { return inline(message, unquoteNames) }

var (
	// quotedText also matches literals, whose content must not change. Shown SQL never escapes a quote with a backslash,
	// and uses dollar quotes only for code.
	quotedText = regexp.MustCompile(`'[^']*'|(?:"[^"]*")+`)
	plainName  = regexp.MustCompile(`^[a-z_][a-z0-9_]*$`)
)

func unquoteNames(sql string) string {
	return quotedText.ReplaceAllStringFunc(sql, func(quoted string) string {
		if name := quoted[1 : len(quoted)-1]; quoted[0] == '"' && plainName.MatchString(name) && !slices.Contains(keywords, name) {
			return name
		}
		return quoted
	})
}

// keywords are the names that quote_ident quotes in any supported version of PostgreSQL.
var keywords = strings.Fields(`
	all analyse analyze and any array as asc asymmetric authorization between bigint binary bit boolean both case cast char character check
	coalesce collate collation column concurrently constraint create cross current_catalog current_date current_role current_schema current_time
	current_timestamp current_user dec decimal default deferrable desc distinct do else end except exists extract false fetch float for foreign
	freeze from full grant greatest group grouping having ilike in initially inner inout int integer intersect interval into is isnull join json
	json_array json_arrayagg json_exists json_object json_objectagg json_query json_scalar json_serialize json_table json_value lateral leading
	least left like limit localtime localtimestamp merge_action national natural nchar none normalize not notnull null nullif numeric offset on
	only or order out outer overlaps overlay placing position precision primary real references returning right row select session_user setof
	similar smallint some substring symmetric system_user table tablesample then time timestamp to trailing treat trim true union unique user
	using values varchar variadic verbose when where window with xmlattributes xmlconcat xmlelement xmlexists xmlforest xmlnamespaces xmlparse
	xmlpi xmlroot xmlserialize xmltable`)
