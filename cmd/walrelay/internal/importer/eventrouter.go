package importer

import (
	"cmp"
	"regexp"
	"strings"

	"walrelay/internal/commalist"
)

// translateEventRouter translates the event router with the given property prefix.
func (t *translation) translateEventRouter(p *pipeline, prefix string) {
	c := t.connector
	s := p.settings
	if p.table.Name != "" {
		s["OUTBOX_TABLE"] = p.table.String()
	}

	if timestamp := prefix + "table.field.event.timestamp"; c.server {
		c.classify(timestamp, notNeeded, "Debezium Server's Kafka sink ignores the event's timestamp")
	} else {
		s["ROUTER_TIMESTAMP"] = c.use(timestamp, "", "ROUTER_TIMESTAMP")
	}

	for _, column := range []struct{ key, fallback, setting string }{
		{prefix + "table.field.event.id", "id", "OUTBOX_COLUMN_EVENT_ID"},
		{c.either(prefix+"table.field.event.key", prefix+"table.field.event.payload.id"), "aggregateid", "OUTBOX_COLUMN_AGGREGATE_ID"},
		{prefix + "table.field.event.payload", "payload", "OUTBOX_COLUMN_PAYLOAD"},
		{prefix + "route.by.field", "aggregatetype", "OUTBOX_COLUMN_AGGREGATE_TYPE"},
	} {
		s[column.setting] = c.use(column.key, column.fallback, column.setting)
		if s[column.setting] == "" {
			c.refuse(column.key, "is empty: name a column")
		}
	}

	s["OUTBOX_COLUMN_ID"] = s["OUTBOX_COLUMN_EVENT_ID"]
	t.checkFallbackKey(p, prefix)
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
		if key := prefix + "table.json.payload.empty.array.behavior"; !strings.EqualFold(c.use(key, "ignore", "ROUTER_EXPAND_JSON"), "ignore") {
			c.refuse(key, "walrelay's expansion omits empty arrays: only ignore is supported")
		}
	}

	t.translateTopic(p, prefix)
	t.translateConverters(p, strings.Contains(strings.ToLower(c.peek(prefix+"table.fields.additional.placement")), ":envelope"))
	t.translatePlacements(p, prefix)

	if p.messages != nil {
		t.adaptEventRouter(p, prefix)
	}

	t.checkTable(p)
	if s["ROUTER_ENVELOPE"] != "" && s["ROUTER_VALUE_CONVERTER"] == withSchema && p.messages == nil {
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

// checkFallbackKey refuses a key that Debezium 1.x would replace with the payload id if it is NULL.
func (t *translation) checkFallbackKey(p *pipeline, prefix string) {
	c := t.connector
	property := prefix + "table.field.event.payload.id"
	key := p.settings["OUTBOX_COLUMN_AGGREGATE_ID"]
	fallback := cmp.Or(c.peek(property), "aggregateid")
	switch column := p.column(key); {
	case !c.has("database.server.name") || !c.has(prefix+"table.field.event.key") || key == fallback:
	case p.columns == nil && c.has(property), column != nil && !column.NotNull && p.column(fallback) != nil:
		c.refuse(property, "before Debezium 2.0, column "+fallback+" replaces a NULL key: declare "+key+" NOT NULL, and set DATABASE_URL")
	}
}

var (
	matchesAll = regexp.MustCompile(`^\^?\((\?<\w+>)?\.[*+]\)\$?$`)
	// shortMatch finds lazy quantifiers and alternation, with which the first match of a Java
	// expression can be shorter than the whole value.
	shortMatch = regexp.MustCompile(`[*+?}]\?|\|`)
)

func (t *translation) translateTopic(p *pipeline, prefix string) {
	c := t.connector
	key := prefix + "route.topic.regex"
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
	c := t.connector
	key := prefix + "table.fields.additional.placement"
	strictKey := prefix + "table.fields.additional.error.on.missing"
	strict := c.useBool(strictKey, "true", target)

	// Debezium 3.6 replaced that property. A version that reads neither as lenient fails on a missing column.
	if missing := prefix + "table.field.additional.missing"; strings.EqualFold(c.use(missing, "error", target), "ignore") {
		strict = false
		strictKey = missing
	}

	for _, entry := range commalist.Split(c.use(key, "", target)) {
		parts := strings.Split(entry, ":")
		for i := range parts {
			parts[i] = strings.TrimSpace(parts[i])
		}

		if len(parts) < 2 || len(parts) > 3 || strings.ContainsAny(entry, "={}") {
			c.refuse(key, "entry "+entry+" is not column:placement[:alias], or contains '=' or a brace")
			continue
		}

		column := parts[0]
		field := parts[0]
		if len(parts) == 3 {
			field = parts[2] + "={" + column + "}"
		}
		if p.messages != nil {
			p.messages.placed = append(p.messages.placed, column)
		}

		if !strict && p.messages != nil {
			c.refuse(strictKey, "Debezium omits a field that a message lacks, but walrelay writes it as null: remove the property if messages have all fields")
		} else if !strict && p.columns == nil {
			c.refuse(strictKey, "the result depends on the table's columns: set DATABASE_URL")
		} else if !strict && p.column(column) == nil {
			continue
		}

		switch strings.ToLower(parts[1]) {
		case "header":
			p.settings.append("ROUTER_HEADERS", ",", field)
			t.checkColumn(p, column, "ROUTER_HEADER_CONVERTER")
			nullable := p.column(column) == nil || !p.column(column).NotNull
			if converter := p.settings["ROUTER_HEADER_CONVERTER"]; c.server && nullable && (converter == "simple" || converter == "string") {
				c.refuse(key, "with this header converter, Debezium Server omits a NULL header: declare "+column+" NOT NULL, and set DATABASE_URL")
			}
		case "envelope":
			p.settings.append("ROUTER_ENVELOPE", ",", field)
			t.checkColumn(p, column, "ROUTER_VALUE_CONVERTER")
		case "partition":
			if c.server {
				t.result.note("Debezium Server's Kafka sink ignores %s and partitions by the key, and so will walrelay.", entry)
			} else {
				p.settings["ROUTER_PARTITION"] = column
			}
		default:
			c.refuse(key, "entry "+entry+" has an unknown placement: use header, envelope or partition")
		}
	}
}
