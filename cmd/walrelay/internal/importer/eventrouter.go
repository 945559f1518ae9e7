package importer

import (
	"regexp"
	"strings"
)

// translateEventRouter translates the event router with the given property prefix.
func (t *translation) translateEventRouter(p *pipeline, prefix string) {
	c, s := t.connector, p.settings
	if p.table.Name != "" {
		s["OUTBOX_TABLE"] = p.table.String()
	}
	for _, column := range []struct{ key, fallback, setting string }{
		{prefix + "table.field.event.id", "id", "OUTBOX_COLUMN_EVENT_ID"},
		{c.either(prefix+"table.field.event.key", prefix+"table.field.event.payload.id"), "aggregateid", "OUTBOX_COLUMN_AGGREGATE_ID"},
		{prefix + "table.field.event.payload", "payload", "OUTBOX_COLUMN_PAYLOAD"},
		{prefix + "route.by.field", "aggregatetype", "OUTBOX_COLUMN_AGGREGATE_TYPE"},
		{prefix + "table.field.event.timestamp", "", "ROUTER_TIMESTAMP"},
	} {
		if s[column.setting] = c.use(column.key, column.fallback, column.setting); s[column.setting] == "" && column.fallback != "" {
			c.refuse(column.key, "is empty: name a column")
		}
	}
	s["OUTBOX_COLUMN_ID"] = s["OUTBOX_COLUMN_EVENT_ID"]
	if c.useBool(prefix+"route.tombstone.on.empty.payload", "false", "ROUTER_TOMBSTONE_ON_EMPTY") {
		s["ROUTER_TOMBSTONE_ON_EMPTY"] = "true"
	}
	nulls := prefix + "table.json.payload.null.behavior"
	expansion := map[string]string{"ignore": "true", "optional_bytes": "nulls"}[strings.ToLower(c.use(nulls, "ignore", "ROUTER_EXPAND_JSON"))]
	if expansion == "" {
		c.refuse(nulls, "must be ignore or optional_bytes")
	}
	if c.useBool(prefix+"table.expand.json.payload", "false", "ROUTER_EXPAND_JSON") {
		s["ROUTER_EXPAND_JSON"] = expansion
	}
	t.translateTopic(p, prefix)
	t.translateConverters(p, strings.Contains(strings.ToLower(c.peek(prefix+"table.fields.additional.placement")), ":envelope"))
	t.translatePlacements(p, prefix)
	t.checkTable(p)
	if s["ROUTER_ENVELOPE"] != "" && s["ROUTER_VALUE_CONVERTER"] == withSchema {
		s["ROUTER_ENVELOPE_NAMESPACE"] = t.sourceTopic(p, "ROUTER_ENVELOPE_NAMESPACE")
		t.result.note("Debezium names an envelope's schema after the first aggregate type that it sees after a start; walrelay uses each row's own.")
		if key := prefix + "table.field.event.schema.version"; c.has(key) {
			c.refuse(key, "walrelay writes no version in the envelope's schema")
		}
	}
	if key := prefix + "tracing.span.context.field"; c.use(key, "tracingspancontext", "ROUTER_FORMAT") != "tracingspancontext" {
		c.refuse(key, "walrelay reads the trace context only from the column tracingspancontext")
	}
	for _, key := range c.keys(prefix) {
		t.classifyByRule(key, strings.TrimPrefix(key, prefix), unusedRouterRules)
	}
}

var (
	matchesAll = regexp.MustCompile(`^\^?\((\?<\w+>)?\.[*+]\)\$?$`)
	// shortMatch finds lazy quantifiers and alternation, with which the first match of a Java
	// expression can be shorter than the whole value.
	shortMatch = regexp.MustCompile(`[*+?}]\?|\|`)
)

func (t *translation) translateTopic(p *pipeline, prefix string) {
	c, key := t.connector, prefix+"route.topic.regex"
	expression := c.use(key, "(?<routedByValue>.*)", "ROUTER_TOPIC, ROUTER_TOPIC_REGEX")
	replacement := c.use(prefix+"route.topic.replacement", "outbox.event.${routedByValue}", "ROUTER_TOPIC")
	re := t.compile(key, expression)
	if re == nil {
		return
	}
	rewrite := func(format func(group string) string) string {
		return t.rewriteGroups(prefix+"route.topic.replacement", replacement, re, format)
	}
	const whole = "{aggregate_type}"
	switch s := p.settings; {
	case replacement == "":
		c.refuse(prefix+"route.topic.replacement", "is empty: a shell may have expanded ${routedByValue}")
	case matchesAll.MatchString(expression):
		s["ROUTER_TOPIC"] = rewrite(func(string) string { return whole })
	case shortMatch.MatchString(expression):
		s["ROUTER_TOPIC"] = whole
		s["ROUTER_TOPIC_RENAME"] = expression + "=>" + rewrite(func(group string) string { return "${" + group + "}" })
	default:
		s["ROUTER_TOPIC_REGEX"] = expression
		s["ROUTER_TOPIC"] = strings.ReplaceAll(rewrite(func(group string) string { return "{" + group + "}" }), "{0}", whole)
	}
}

// translatePlacements translates entries of the form column:placement[:alias].
func (t *translation) translatePlacements(p *pipeline, prefix string) {
	const target = "ROUTER_HEADERS, ROUTER_ENVELOPE, ROUTER_PARTITION"
	c, key, strictKey := t.connector, prefix+"table.fields.additional.placement", prefix+"table.fields.additional.error.on.missing"
	strict := c.useBool(strictKey, "true", target)
	for _, entry := range splitList(c.use(key, "", target)) {
		parts := strings.Split(entry, ":")
		if len(parts) < 2 || len(parts) > 3 || strings.ContainsAny(entry, "={}") {
			c.refuse(key, "entry "+entry+" is not column:placement[:alias], or contains '=' or a brace")
			continue
		}
		column, field := parts[0], parts[0]
		if len(parts) == 3 {
			field = parts[2] + "={" + column + "}"
		}
		if !strict && p.columns == nil {
			c.refuse(strictKey, "the result depends on the table's columns: set DATABASE_URL")
		} else if !strict && p.column(column) == nil {
			continue
		}
		switch strings.ToLower(strings.TrimSpace(parts[1])) {
		case "header":
			p.settings.append("ROUTER_HEADERS", ",", field)
			t.checkColumn(p, column, "ROUTER_HEADER_CONVERTER")
		case "envelope":
			p.settings.append("ROUTER_ENVELOPE", ",", field)
			t.checkColumn(p, column, "ROUTER_VALUE_CONVERTER")
		case "partition":
			p.settings["ROUTER_PARTITION"] = column
		default:
			c.refuse(key, "entry "+entry+" has an unknown placement: use header, envelope or partition")
		}
	}
}
