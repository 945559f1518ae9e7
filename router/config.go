package router

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"walrelay/internal/commalist"
	"walrelay/outbox/identity"
)

// Config defines the topic and format of records.
type Config struct {
	Service    string `env:"ROUTER_SERVICE" doc:"Value of {service} in topic names. Defaults to the database name in lower kebab case."`
	Topic      string `env:"ROUTER_TOPIC" doc:"Topic template. Defaults to {service}.{aggregate}.{event}, or outbox.event.{aggregate_type} with ROUTER_FORMAT=debezium. Placeholders: {service}; {aggregate} and {event} (lower kebab case; the event without its aggregate prefix and .v<number> suffix); {aggregate_type} and {event_type} (verbatim); any {column}; {column.field} for a JSON field."`
	TopicMap   string `env:"ROUTER_TOPIC_MAP" doc:"Overrides of ROUTER_TOPIC, such as order=orders.events,user.created=signups. aggregate.event takes precedence over aggregate. A row without an aggregate type is matched by its event type."`
	TopicAllow string `env:"ROUTER_TOPIC_ALLOW" doc:"Glob patterns of allowed topics, such as orders.*,*.created. Rows for other topics are dead-lettered, so a typo creates no topic. Empty allows all topics."`
	Headers    string `env:"ROUTER_HEADERS" doc:"Additional headers, such as id,type={kind},source=shop. Each entry is a column name or name=template. A NULL column omits the header."`
	Partition  string `env:"ROUTER_PARTITION" doc:"Column that holds the record's partition number. If unset or NULL, the key determines the partition."`
	Timestamp  string `env:"ROUTER_TIMESTAMP" doc:"Column that holds the record's timestamp, as a timestamp or Unix milliseconds. If unset or NULL, the publish time is used. Retention uses this timestamp, so Kafka may delete an old record immediately."`
	Format     string `env:"ROUTER_FORMAT" case:"lower" envDefault:"native" doc:"Record format: native, debezium (Debezium's outbox event router), cloudevents (CloudEvents 1.0, binary mode) or cloudevents-json (structured mode)."`
	Source     string `env:"ROUTER_SOURCE" doc:"URI reference that identifies the producer. It is the CloudEvents source attribute (default /{service}), and the prefix of the outbox_source header on events whose id is not a UUID (default {service}/<database>)."`

	TopicRegex string `env:"ROUTER_TOPIC_REGEX" doc:"Regular expression (RE2) for the whole aggregate type, such as acme-(?<name>.*). ROUTER_TOPIC can use its capture groups as {name} or {1}. An aggregate type that does not match is used as the topic."`

	KeyConverter     string `env:"ROUTER_KEY_CONVERTER" case:"lower" doc:"Debezium format: the Kafka Connect key converter to reproduce. One of string (default), bytes, json, or json-schema-auto (JSON with the column's schema). json-schema always declares the value optional, and json-schema-not-null never."`
	ValueConverter   string `env:"ROUTER_VALUE_CONVERTER" case:"lower" doc:"Debezium format: the value converter. It takes the values of ROUTER_KEY_CONVERTER."`
	HeaderConverter  string `env:"ROUTER_HEADER_CONVERTER" case:"lower" doc:"Debezium format: the header converter. One of simple (default), string, json, json-schema-auto or json-schema."`
	Envelope         string `env:"ROUTER_ENVELOPE" doc:"Debezium format: columns to add to the value next to the payload, such as type,at={created_at}."`
	ExpandJSON       string `env:"ROUTER_EXPAND_JSON" case:"lower" doc:"Debezium format: encode a JSON payload as structured data instead of a string. One of false, true, or nulls (like true, but keeps null fields)."`
	TombstoneOnEmpty bool   `env:"ROUTER_TOMBSTONE_ON_EMPTY" envDefault:"false" doc:"Debezium format: publish an empty or NULL payload as a tombstone, with any converter."`

	EnvelopeNamespace string `env:"ROUTER_ENVELOPE_NAMESPACE" doc:"Debezium format: prefix of the envelope's schema name. Debezium uses <topic.prefix>.<schema>.<table>."`
	TopicRename       string `env:"ROUTER_TOPIC_RENAME" doc:"Debezium format: space-separated rules that rename the topic in order, like Kafka Connect's RegexRouter. Example: outbox.event.(.*)=>shop.${1}."`
	BinaryHandling    string `env:"ROUTER_BINARY_HANDLING" case:"lower" doc:"Debezium format: as Debezium's binary.handling.mode. One of bytes (default), base64, base64-url-safe or hex."`
	DecimalHandling   string `env:"ROUTER_DECIMAL_HANDLING" case:"lower" doc:"Debezium format: as Debezium's decimal.handling.mode. One of precise (default), double or string."`
	TimePrecision     string `env:"ROUTER_TIME_PRECISION" case:"lower" doc:"Debezium format: as Debezium's time.precision.mode. One of adaptive (default), adaptive_time_microseconds, connect, isostring, microseconds or nanoseconds."`
	LegacyEncoding    bool   `env:"ROUTER_LEGACY_ENCODING" envDefault:"false" doc:"Debezium format: encode every key as a string, and ignore column defaults, precision and NOT NULL. This keeps the bytes and partitions of earlier versions."`
}

// The values of ROUTER_FORMAT.
const (
	formatNative     = string(identity.Native)
	formatDebezium   = string(identity.Debezium)
	formatBinary     = string(identity.CloudEvents)
	formatStructured = string(identity.CloudEventsJSON)
)

// topic returns ROUTER_TOPIC, or the format's default.
func (c *Config) topic() string {
	return cmp.Or(c.Topic, identity.DefaultTopic(identity.Format(c.Format)))
}

// ServiceOf returns ROUTER_SERVICE, or its default for a database.
func (c *Config) ServiceOf(database string) string { return cmp.Or(c.Service, kebab(database)) }

// Validate returns all configuration errors, each starting with the name of its variable. Errors
// that depend on the database name are reported by New.
func (c *Config) Validate() []error {
	_, errs := c.parse()
	return errs
}

// parse returns a router that lacks only the defaults which depend on the database name.
func (c *Config) parse() (*Router, []error) {
	var errs []error
	if c.Service != "" {
		if err := checkService(c.Service); err != nil {
			errs = append(errs, err)
		}
	}

	r := &Router{topics: make(map[topicKey]string)}
	tmpl, err := r.parseTopic(c)
	if err != nil {
		errs = append(errs, err)
	}

	r.template = tmpl
	if len(errs) == 0 && c.Service != "" {
		if err := tmpl.setService(c.Service); err != nil {
			errs = append(errs, err)
		}
	}

	return r, append(errs, r.configure(c)...)
}

// CheckTopicColumn rejects a ROUTER_TOPIC that adds something to the topic column, which OUTBOX_COLUMN_TOPIC names.
// A row that fills that column bypasses the template, and any other row cannot fill the placeholder.
func (c *Config) CheckTopicColumn(column string) error {
	tmpl, err := new(Router).parseTopic(c)
	if err != nil || len(tmpl) == 1 || c.Format == formatDebezium { // Validate reports the error, and Debezium's format ignores the column
		return nil
	}

	if !slices.ContainsFunc(tmpl, func(p part) bool { return p.column > 0 && string(p.name) == column }) {
		return nil
	}

	return fmt.Errorf("ROUTER_TOPIC: %s would never apply, because a row that has a value in %s goes to exactly that topic: "+
		"set OUTBOX_COLUMN_TOPIC=- to apply the template, or ROUTER_TOPIC={%s} to use the rows' topics unchanged", clip(c.Topic), clip(column), column)
}

// configure applies all settings except the topic template and defaults that need the service name.
func (r *Router) configure(c *Config) []error {
	var errs, more []error
	r.byEvent, errs = parseTopicMap(c.TopicMap)
	r.allowed, more = parsePatterns(c.TopicAllow)
	errs = append(errs, more...)
	if len(errs) == 0 {
		for key, topic := range r.byEvent {
			if c.TopicRename == "" && !r.allowed.allow(topic) {
				errs = append(errs, fmt.Errorf("ROUTER_TOPIC_MAP sends %s to %s, which matches no pattern of ROUTER_TOPIC_ALLOW: allow the topic", key, topic))
			}
		}
	}

	if topic, fixed := r.template.fixed(); fixed && c.TopicRename == "" && !r.allowed.allow(topic) {
		errs = append(errs, fmt.Errorf("ROUTER_TOPIC is %s, which matches no pattern of ROUTER_TOPIC_ALLOW: allow the topic", topic))
	}

	r.headers, more = parseFields(c.Headers, "ROUTER_HEADERS", &r.columns)
	errs = append(errs, more...)
	r.overrides, more = parseOverrides(c, &r.columns)
	errs = append(errs, more...)
	switch c.Format {
	case formatDebezium:
		r.debezium, more = parseDebezium(c, &r.columns)
		return append(errs, more...)
	case formatBinary, formatStructured:
		r.cloudEvents, more = parseCloudEvents(c, r.headers)
		errs = append(errs, more...)
	case formatNative:
	default:
		errs = append(errs, fmt.Errorf("ROUTER_FORMAT: unknown format %s: use native, debezium, cloudevents or cloudevents-json", clip(c.Format)))
	}

	return append(errs, c.rejectDebeziumSettings()...)
}

// checkService rejects a service name that is invalid in a topic name.
func checkService(name string) error {
	c, found := illegal(name)
	switch {
	case name == "":
		return fmt.Errorf("ROUTER_SERVICE: the name is empty: use for example ROUTER_SERVICE=shop")
	case found:
		return fmt.Errorf("ROUTER_SERVICE: %s %s: use for example ROUTER_SERVICE=shop", clip(name), invalidCharacter(c))
	case len(name) > maxTopicLength:
		return fmt.Errorf("ROUTER_SERVICE: the name is %d bytes long, and the limit for topic names is %d: shorten it", len(name), maxTopicLength)
	}
	return nil
}

// topicMap is the parsed ROUTER_TOPIC_MAP, with normalised keys and valid topics.
type topicMap map[mapKey]string

// mapKey identifies an event type of an aggregate, or all its events if event is empty.
type mapKey struct{ aggregate, event string }

func (k mapKey) String() string {
	if k.event == "" {
		return k.aggregate
	}
	return k.aggregate + "." + k.event
}

// parseTopicMap parses comma-separated key=topic entries. The first dot in a key ends the
// aggregate, so dots within an aggregate name must be written as hyphens. Keys are normalised like
// row values.
func parseTopicMap(s string) (topicMap, []error) {
	var errs []error
	topics := make(topicMap)
	written := make(map[mapKey]string)
	for _, entry := range commalist.Split(s) {
		left, topic, found := strings.Cut(entry, "=")
		left = strings.TrimSpace(left)
		topic = strings.TrimSpace(topic)

		if !found {
			errs = append(errs, fmt.Errorf("ROUTER_TOPIC_MAP: entry %s has no '=': use aggregate=topic or aggregate.event=topic", clip(entry)))
			continue
		}

		key, ok := parseMapKey(left)
		if !ok {
			errs = append(errs, fmt.Errorf("ROUTER_TOPIC_MAP: entry %s: key %s is neither an aggregate nor aggregate.event", clip(entry), clip(left)))
			continue
		}

		if fault := topicFault(topic); fault != "" {
			errs = append(errs, fmt.Errorf("ROUTER_TOPIC_MAP: entry %s: topic %s %s: use another name", clip(entry), clip(topic), fault))
			continue
		}
		if first, twice := written[key]; twice {
			errs = append(errs, fmt.Errorf("ROUTER_TOPIC_MAP: %s and %s are the same key %s: keep one of them", clip(first), clip(entry), clip(key.String())))
			continue
		}

		topics[key] = topic
		written[key] = entry
	}
	return topics, errs
}

func parseMapKey(s string) (mapKey, bool) {
	left, right, dotted := strings.Cut(s, ".")
	key := mapKey{aggregate: kebab(left)}
	if dotted {
		key.event = kebabEvent(key.aggregate, right)
	}
	return key, key.aggregate != "" && dotted == (key.event != "")
}
