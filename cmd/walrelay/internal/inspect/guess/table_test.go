package guess

import (
	"strings"
	"testing"

	"walrelay/outbox"
)

// describe builds a table from one line per column: name, type and, after "|", attributes:
//
//	status text | notnull default='NEW' values=NEW,SENT seen=NEW,NEW,SENT
//
// pk and unique add an index, and serial a default. only= is a partial index predicate, with "~"
// for a space. seen= lists one sampled value per row.
func describe(t *testing.T, name string, lines ...string) Table {
	t.Helper()
	table := Table{Name: outbox.Table{Schema: "public", Name: name}, Kind: "r"}
	for _, line := range lines {
		before, after, _ := strings.Cut(line, " | ")
		column, kind, ok := strings.Cut(before, " ")
		if !ok {
			t.Fatalf("%q has no type", line)
		}

		c := Column{Name: column, Type: kind}
		for word := range strings.FieldsSeq(after) {
			key, value, _ := strings.Cut(word, "=")
			switch key {
			case "pk", "unique":
				c.NotNull = c.NotNull || key == "pk"
				table.Indexes = append(table.Indexes, Index{Columns: []string{column}, Unique: true, Primary: key == "pk"})
			case "notnull":
				c.NotNull = true
			case "serial":
				c.NotNull = true
				c.Default = "nextval('" + name + "_" + column + "_seq'::regclass)"
			case "identity":
				c.NotNull = true
				c.Identity = true
			case "computed":
				c.Generated = true
			case "default":
				c.Default = value
			case "values":
				c.Values = strings.Split(value, ",")
			case "seen":
				for v := range strings.SplitSeq(value, ",") {
					c.Seen = append(c.Seen, Count{Value: strings.TrimPrefix(v, "NULL"), Null: v == "NULL", Rows: 1})
				}
			case "only":
				table.Indexes = append(table.Indexes, Index{Columns: []string{column}, Where: strings.ReplaceAll(value, "~", " ")})
			default:
				t.Fatalf("%q: unknown attribute %s", line, key)
			}
		}
		table.Columns = append(table.Columns, c)
	}
	return table
}

// formatSettings prints one setting per line, with questions as comments.
func formatSettings(g Guess) string {
	var all strings.Builder
	for _, s := range g.Settings {
		if s.Question != "" {
			all.WriteString("# ")
		}
		all.WriteString(strings.Join(append([]string{s.Name + "=" + s.Value}, s.Alternatives...), " | ") + "\n")
	}
	return all.String()
}
