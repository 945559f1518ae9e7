package importer

import (
	"fmt"
	"strings"
	"testing"
)

// numbered repeats a format with the numbers from 0 to n-1.
func numbered(format string, n int) string {
	var all strings.Builder
	for i := range n {
		fmt.Fprintf(&all, format, i)
	}
	return all.String()
}

func TestLimits(t *testing.T) {
	const class = "connector.class: PostgresConnector\n"
	tables := func(n int) string { return "table.include.list: " + numbered("public.t%d,", n) + "\n" }
	for name, c := range map[string]struct{ text, want string }{
		"YAML keys":         {"---\na:\n" + numbered("  k%d: v\n", 5001), "input: line 3: a mapping has more than 5000 keys"},
		"duplicate keys":    {"---\n" + strings.Repeat("k: v\n", 100), "input: line 3: invalid YAML"},
		"properties":        {connector + numbered("k%d=v\n", 5001), "input: a configuration has more than 5000 properties"},
		"JSON fields":       {"{" + numbered(`"k%d": "v",`, 5001) + `"connector.class": "c"}`, "more than 5000 properties"},
		"server properties": {server + numbered("debezium.source.k%d=v\n", 5001), "more than 5000 properties"},
		"server variables":  {"DEBEZIUM_SOURCE_CONNECTOR_CLASS=c\n" + numbered("DEBEZIUM_SOURCE_K%d=v\n", 5001), "more than 5000 properties"},
		"tables":            {class + tables(1001), "input: table.include.list has more than 1000 entries"},
		"tables in all":     {strings.Repeat("---\n"+class+tables(501), 2), "input: the connectors have more than 1000 tables"},
		"connectors":        {strings.Repeat("---\n"+class, 1001), "more than 1000 tables"},
		"transforms":        {class + "transforms=" + numbered("t%d,", 1001), "transforms has more than 1000 entries"},
		"fields":            {class + "transforms.o.table.fields.additional.placement=" + numbered("c%d:header,", 1001), "more than 1000 entries"},

		"at the limits":   {text: "---\n" + class + tables(1000) + numbered("k%d: v\n", 4998)},
		"excluded tables": {text: connector + "table.exclude.list=" + numbered("public.t%d,", 2000)},
		"other resources": {text: "---\n" + class + strings.Repeat("---\nkind: Secret\ndata:\n"+numbered("  k%d: v\n", 100), 100)},
	} {
		_, err := parseConfig("input", strings.NewReader(c.text))
		if (err == nil) != (c.want == "") || (err != nil && !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: error %v, want %q", name, err, c.want)
		}
	}
}
