package guess

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
)

// These patterns match normalised column names.
var (
	keyName     = regexp.MustCompile(`key(bytes|data|value|text)?$`)
	notKeyName  = regexp.MustCompile(`idempoten|dedup|routing|lock|unique|api|secret|encrypt|sign|foreign|primary|cache`)
	headersName = regexp.MustCompile(`header|meta(data)?$|(properties|props|attributes|attrs)$|(trace|tracing|span|otel)context$`)
)

// warnUnusedKeysAndHeaders names every unmapped column that looks like a record key or headers, unless
// an earlier warning has. Without its key a record loses its order, and no error reveals that.
func (g *guesser) warnUnusedKeysAndHeaders() {
	for _, c := range g.table.Columns {
		f := g.findings[c.Name]
		name := normalise(c.Name)
		warned := slices.ContainsFunc(g.result.Warnings, func(text string) bool { return strings.HasPrefix(text, c.Name+" ") })
		if f.Roles != "" || warned || c.is(timestamp, boolean) {
			continue
		}

		var advice string
		evidence := "looks like a key"
		setting := "OUTBOX_COLUMN_PARTITION_KEY"
		value := c.Name
		switch key := keyName.MatchString(name) && !notKeyName.MatchString(name) || matchesRole(PartitionKey, c); {
		case key && g.table.unique(c.Name):
			advice = "Its values are unique, so it would order nothing. To use it anyway, set OUTBOX_COLUMN_PARTITION_KEY=" + c.Name + "."
		case key && c.fitsRecordKey():
			advice = "If it is the record key, set OUTBOX_COLUMN_PARTITION_KEY=" + c.Name + "."
		case key && c.is(json):
			advice = "A key can be one of its fields: set OUTBOX_COLUMN_PARTITION_KEY=" + c.Name + ".FIELD."
			value = anyValue
		case key:
			advice = "A record key must be text, a uuid, an integer or bytea."
		case !headersName.MatchString(name) || c.is(integer, uuid):
			continue
		case c.fitsHeaders():
			evidence = "looks like headers"
			advice = "To publish its fields as headers, set OUTBOX_COLUMN_HEADERS=" + c.Name + "."
			setting = "OUTBOX_COLUMN_HEADERS"
		default:
			evidence = "looks like headers"
			advice = "Headers must be a JSON object. To publish the column as one header, add it to ROUTER_HEADERS."
			setting = "ROUTER_HEADERS"
		}

		f.Evidence = cmp.Or(f.Evidence, evidence)
		g.warnUnless(setting, value, "%s %s, but is not used. %s", c.Name, evidence, advice)
	}
}

// matchesRole reports whether the column has one of the names of a role, whatever its type.
func matchesRole(role Role, c Column) bool {
	return slices.ContainsFunc(rules(), func(r rule) bool { return r.role == role && oneOf(normalise(c.Name), r.names) })
}
