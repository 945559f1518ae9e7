package importer

import (
	"context"
	"regexp"
	"slices"
	"strings"
	"sync"

	"walrelay/internal/commalist"
	"walrelay/outbox"
)

// literalTable matches a pattern that is meant as one table's name.
var literalTable = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^\^?([\pL\d_-]+)(?:\\?\.|\[\.\])([\pL\d_-]+)\$?$`) })

// capturedTables applies the connector's schema and table filters. If they yield no table, it
// returns the zero Table, so that the remaining properties are still classified. A connector that
// decodes logical messages needs no table, and commonly captures none by means of an empty
// publication or the name of a table that does not exist.
func (t *translation) capturedTables(ctx context.Context) (tables []outbox.Table, err error) {
	c := t.connector
	messages := t.decodesMessages()
	include := c.either("table.include.list", "table.whitelist")
	switch listed := c.use(include, "", "OUTBOX_TABLE") != ""; {
	case t.db != nil && messages && !listed:
		tables, err = t.publishedTables(ctx)
		if err != nil {
			return nil, err
		}
	case t.db != nil:
		tables = slices.Clone(t.db.tables)
	case !listed && !messages:
		c.refuse(include, "is not set, so the tables are unknown: set DATABASE_URL, or list the outbox tables")
	}

	for _, pattern := range commalist.Split(c.peek(include)) {
		m := literalTable().FindStringSubmatch(pattern)
		switch {
		case m == nil && t.db == nil:
			c.refuse(include, "has an entry that is not schema.table: set DATABASE_URL to resolve patterns")
		case m == nil:
			t.result.note("Table patterns were resolved once: import again after creating another outbox.")
		case slices.ContainsFunc(tables, func(table outbox.Table) bool { return strings.EqualFold(table.String(), m[1]+"."+m[2]) }):
		case t.db == nil:
			tables = append(tables, outbox.Table{Schema: m[1], Name: m[2]})
		case t.auxiliary(outbox.Table{Schema: m[1], Name: m[2]}):
		case messages:
			t.result.note("Table %s.%s does not exist; walrelay does not publish it.", m[1], m[2])
		default:
			c.refuse(include, "table "+m[1]+"."+m[2]+" does not exist: check DATABASE_URL")
		}
	}

	schemaOf := func(table outbox.Table) string { return table.Schema }
	for _, filter := range []struct {
		key      string
		subject  func(outbox.Table) string
		excludes bool
	}{
		{include, outbox.Table.String, false},
		{c.either("table.exclude.list", "table.blacklist"), outbox.Table.String, true},
		{c.either("schema.include.list", "schema.whitelist"), schemaOf, false},
		{c.either("schema.exclude.list", "schema.blacklist"), schemaOf, true},
	} {
		patterns := commalist.Split(c.use(filter.key, "", "OUTBOX_TABLE"))
		if re := t.compile(filter.key, "(?i)"+strings.Join(patterns, "|")); re != nil && len(patterns) > 0 {
			tables = slices.DeleteFunc(tables, func(table outbox.Table) bool { return re.MatchString(filter.subject(table)) == filter.excludes })
		}
	}

	tables = slices.DeleteFunc(tables, t.auxiliary)
	if messages {
		// This table exists only for walrelay, even if the filters select it.
		return slices.DeleteFunc(tables, func(table outbox.Table) bool { return table == messageTable() }), nil
	}
	if len(tables) == 0 {
		t.result.problem("The table filters select no known table: name the outbox in table.include.list.")
		return []outbox.Table{{}}, nil
	}

	return tables, nil
}

var heartbeatTarget = regexp.MustCompile(`(?i)\b(?:insert\s+into|update)\s+([\w."]+)`)

// auxiliary reports whether Debezium captures a table only for its own signals or heartbeats.
func (t *translation) auxiliary(table outbox.Table) bool {
	names := commalist.Split(t.connector.peek("signal.data.collection"))
	// A heartbeat query can also write to the outbox itself, which must not be left out.
	if m := heartbeatTarget.FindStringSubmatch(t.connector.peek("heartbeat.action.query")); m != nil && strings.Contains(strings.ToLower(m[1]), "heartbeat") {
		names = append(names, strings.ReplaceAll(m[1], `"`, ""))
	}

	for _, name := range names {
		if strings.EqualFold(name, table.String()) || strings.EqualFold(name, table.Name) {
			t.result.note("Table %s serves Debezium's signals or heartbeats; walrelay does not publish it.", table)
			return true
		}
	}

	return false
}

// checkHeartbeatQuery reports what is lost when Debezium no longer runs heartbeat.action.query.
func (t *translation) checkHeartbeatQuery(pipelines []*pipeline) {
	const key = "heartbeat.action.query"
	c := t.connector
	if !c.has(key) || c.byKey[key].value == "" {
		return
	}

	query := strings.ReplaceAll(c.byKey[key].value, `"`, "")
	for _, p := range pipelines {
		table := `\s+(only\s+)?(` + regexp.QuoteMeta(p.table.Schema) + `\.)?` + regexp.QuoteMeta(p.table.Name) + `([^\w.]|$)`
		switch {
		case regexp.MustCompile(`(?i)\b(delete\s+from|truncate(\s+table)?(\s+[\w.]+\s*,)*)` + table).MatchString(strings.ReplaceAll(query, ",", ", ")):
			c.refuse(key, "prunes "+p.table.String()+", which will grow without it: schedule the statement elsewhere, and remove the property")
		case regexp.MustCompile(`(?i)\b(insert|merge)\s+into` + table).MatchString(query):
			c.refuse(key, "writes events to "+p.table.String()+": schedule the statement elsewhere if consumers need them, and remove the property")
		}
	}

	t.result.note("walrelay does not run %s. If it does more than advance the slot, such as pruning in a function, schedule it elsewhere.", key)
}

// compile returns an expression that matches whole strings. It refuses the property and returns nil
// if Go would reject the Java expression or read it differently.
func (t *translation) compile(key, expression string) *regexp.Regexp {
	re, err := compileAnchored(expression)
	if err != nil || strings.Contains(expression, "&&") {
		t.connector.refuse(key, "is not an RE2 expression: rewrite it without lookaround, backreferences, possessive quantifiers and class intersections")
		return nil
	}
	return re
}

// compileAnchored first compiles the expression alone, because the added group could balance its parentheses.
func compileAnchored(expression string) (*regexp.Regexp, error) {
	if _, err := regexp.Compile(expression); err != nil {
		return nil, err
	}
	return regexp.Compile(`\A(?:` + expression + `)\z`)
}
