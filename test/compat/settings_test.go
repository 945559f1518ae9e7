package compat

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgtype"
)

// ignoredProperties matches the properties that do not affect the record of an insert.
var ignoredProperties = regexp.MustCompile(`^(name|connector\.class|tasks\.max|plugin\.name|topic\.prefix|predicates|transforms|tombstones\.on\.delete|` +
	`(predicates|database|slot|publication|snapshot|heartbeat|schema|table|column|errors|lsn|status|xmin|` +
	`offset|max|poll|retriable|provide|skipped|signal|notification|producer|replica)\..*|` +
	`EventRouter\.(type|predicate|negate|table\.op\.invalid\.behavior|tracing\..*|debug\..*))$`)

// unknownProperty reports a connector property with no known equivalent in the relay.
type unknownProperty struct{ name, value string }

func (u *unknownProperty) Error() string {
	return fmt.Sprintf("no setting of the relay's is known for %s=%s", u.name, u.value)
}

// properties returns the connector's properties, with the outbox transform's prefix normalized to
// "EventRouter.".
func properties(l *line) (map[string]string, error) {
	all := make(map[string]string)
	router := ""
	for name, value := range l.Connector {
		if strings.HasPrefix(name, "transforms.") && strings.HasSuffix(name, ".type") {
			if value != "io.debezium.transforms.outbox.EventRouter" {
				return nil, &unknownProperty{name, value}
			}
			router = strings.TrimSuffix(name, "type")
		}
	}
	if router == "" {
		return nil, fmt.Errorf("the connector has no outbox event router")
	}

	for name, value := range l.Connector {
		all[strings.Replace(name, router, "EventRouter.", 1)] = value
	}
	return all, nil
}

// settings translates connector properties into relay settings. An unknown property is an error,
// because it might affect the records.
func settings(l *line, columns []column) (map[string]string, error) {
	all, err := properties(l)
	if err != nil {
		return nil, err
	}

	take := func(name, otherwise string) string {
		value, ok := all[name]
		delete(all, name)
		if !ok {
			return otherwise
		}
		return value
	}

	typeOf := func(name string) uint32 {
		if at := slices.IndexFunc(columns, func(c column) bool { return c.name == name }); at >= 0 {
			return columns[at].oid
		}
		return 0
	}

	env := map[string]string{
		"ROUTER_FORMAT":                "debezium",
		"OUTBOX_COLUMN_EVENT_ID":       take("EventRouter.table.field.event.id", "id"),
		"OUTBOX_COLUMN_AGGREGATE_TYPE": take("EventRouter.route.by.field", "aggregatetype"),
		"OUTBOX_COLUMN_AGGREGATE_ID":   take("EventRouter.table.field.event.key", "aggregateid"),
		"OUTBOX_COLUMN_EVENT_TYPE":     "type",
		"OUTBOX_COLUMN_PAYLOAD":        take("EventRouter.table.field.event.payload", "payload"),
		"ROUTER_TIMESTAMP":             take("EventRouter.table.field.event.timestamp", ""),
		"ROUTER_TOMBSTONE_ON_EMPTY":    take("EventRouter.route.tombstone.on.empty.payload", "false"),
		"ROUTER_EXPAND_JSON":           take("EventRouter.table.expand.json.payload", "false"),
	}

	take("EventRouter.table.field.event.schema.version", "") // ignored: a documented difference (schemaDetail)
	env["ROUTER_TIME_PRECISION"] = take("time.precision.mode", "")
	strict := take("EventRouter.table.fields.additional.error.on.missing", "true") != "false"
	if take("EventRouter.table.json.payload.null.behavior", "ignore") == "optional_bytes" && env["ROUTER_EXPAND_JSON"] == "true" {
		env["ROUTER_EXPAND_JSON"] = "nulls"
	}

	topic(env, take("EventRouter.route.topic.regex", ""), take("EventRouter.route.topic.replacement", "outbox.event.${routedByValue}"))
	if err := placements(env, take("EventRouter.table.fields.additional.placement", ""), strict, typeOf); err != nil {
		return nil, err
	}

	for _, c := range []struct{ of, otherwise, setting, column string }{
		{"key", "", "ROUTER_KEY_CONVERTER", env["OUTBOX_COLUMN_AGGREGATE_ID"]},
		{"value", "", "ROUTER_VALUE_CONVERTER", env["OUTBOX_COLUMN_PAYLOAD"]},
		{"header", "org.apache.kafka.connect.storage.SimpleHeaderConverter", "ROUTER_HEADER_CONVERTER", ""},
	} {
		class := take(c.of+".converter", c.otherwise)
		schemas := take(c.of+".converter.schemas.enable", "true")
		delegate := take(c.of+".converter.delegate.converter.type", "")
		delegated := take(c.of+".converter.delegate.converter.type.schemas.enable", "true")
		if class == "io.debezium.converters.BinaryDataConverter" && typeOf(c.column) != pgtype.ByteaOID && delegate != "" {
			class = delegate
			schemas = delegated
		}
		if env[c.setting], err = converter(class, schemas); err != nil {
			return nil, err
		}
	}

	for name, value := range all {
		if !ignoredProperties.MatchString(name) {
			return nil, &unknownProperty{name, value}
		}
	}
	return env, nil
}

func converter(class, schemas string) (string, error) {
	switch class[strings.LastIndexByte(class, '.')+1:] {
	case "StringConverter":
		return "string", nil
	case "SimpleHeaderConverter":
		return "simple", nil
	case "ByteArrayConverter", "BinaryDataConverter":
		return "bytes", nil
	case "JsonConverter":
		if schemas == "false" {
			return "json", nil
		}
		return "json-schema-auto", nil
	}
	return "", &unknownProperty{"converter", class}
}

// reference is $1, ${1} or ${name} in a replacement.
var reference = regexp.MustCompile(`\$\{(\w+)\}|\$(\d)`)

// topic converts a regular expression and its replacement to a template. Backslashes in recordings
// are doubled, as in a properties file.
func topic(env map[string]string, expression, replacement string) {
	expression = strings.ReplaceAll(expression, `\\`, `\`)
	if expression != "" && expression != "(?<routedByValue>.*)" {
		env["ROUTER_TOPIC_REGEX"] = expression
		env["ROUTER_TOPIC"] = reference.ReplaceAllString(replacement, "{$1$2}")
		return
	}
	env["ROUTER_TOPIC"] = reference.ReplaceAllString(replacement, "{aggregate_type}")
}

// placements converts column:placement:alias entries to header, envelope and partition settings.
func placements(env map[string]string, list string, strict bool, typeOf func(string) uint32) error {
	var headers, envelope []string
	for entry := range strings.SplitSeq(list, ",") {
		entry = strings.TrimSpace(entry)
		if entry == "" {
			continue
		}

		parts := strings.Split(entry, ":")
		if len(parts) < 2 {
			return fmt.Errorf("additional field %q has no placement", entry)
		}

		name := parts[0]
		alias := parts[0]
		if len(parts) > 2 {
			alias = parts[2]
		}
		if !strict && typeOf(name) == 0 {
			continue
		}

		field := alias + "={" + name + "}"
		switch strings.ToLower(parts[1]) {
		case "header":
			headers = append(headers, field)
		case "envelope":
			envelope = append(envelope, field)
		case "partition":
			env["ROUTER_PARTITION"] = name
		default:
			return fmt.Errorf("additional field %q has an unknown placement", entry)
		}
	}

	env["ROUTER_HEADERS"] = strings.Join(headers, ",")
	env["ROUTER_ENVELOPE"] = strings.Join(envelope, ",")
	return nil
}
