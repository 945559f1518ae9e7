package config

import (
	"fmt"
	"strings"
)

var markdownText = strings.NewReplacer("|", `\|`, "<", "&lt;")

// section returns the heading under which the manual lists s, and its description there. The
// settings of two optional features are separated from their groups.
func (s Setting) section() (heading, doc string) {
	if rest, ok := strings.CutPrefix(s.Doc, "Debezium format: "); ok {
		return "Debezium format", strings.ToUpper(rest[:1]) + rest[1:]
	}
	if strings.HasPrefix(s.Name, "ROUTER_SCHEMA_") {
		return "Schema registry", s.Doc
	}
	return s.Group, s.Doc
}

// markdown renders the settings tables of docs/reference/configuration.md.
func markdown() string {
	var headings []string
	rows := make(map[string]string)
	for _, s := range Settings() {
		heading, doc := s.section()
		if rows[heading] == "" {
			headings = append(headings, heading)
		}

		name := "`" + s.Name + "`"
		def := "`" + s.Default + "`"
		switch {
		case s.Required:
			def = "**required**"
		case s.Default == "":
			def = ""
		}

		if s.Secret {
			name += ", `" + s.Name + "_FILE`"
		}
		rows[heading] += fmt.Sprintf("| %s | %s | %s |\n", name, def, markdownText.Replace(doc))
	}

	var tables []string
	for _, heading := range headings {
		tables = append(tables, "## "+heading+"\n\n| variable | default | meaning |\n|---|---|---|\n"+rows[heading])
	}
	return strings.Join(tables, "\n")
}
