package relay

import (
	"cmp"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"

	"walrelay/checkpoint"
	"walrelay/outbox/identity"
	"walrelay/postgres/table"
	"walrelay/relay/admission"
)

// debeziumDefaults has the variables that only ROUTER_FORMAT=debezium accepts, with the value that equals an unset one.
var debeziumDefaults = map[string]string{
	"ROUTER_KEY_CONVERTER": "string", "ROUTER_VALUE_CONVERTER": "string", "ROUTER_HEADER_CONVERTER": "simple",
	"ROUTER_EXPAND_JSON": "false", "ROUTER_TOMBSTONE_ON_EMPTY": "false", "ROUTER_LEGACY_ENCODING": "false",
	"ROUTER_BINARY_HANDLING": "bytes", "ROUTER_DECIMAL_HANDLING": "precise", "ROUTER_TIME_PRECISION": "adaptive",
	"ROUTER_ENVELOPE": "", "ROUTER_ENVELOPE_NAMESPACE": "", "ROUTER_TOPIC_RENAME": "",
}

// IsGuarded reports whether a leader stores this variable, and a relay waits if it is lost.
func IsGuarded(name string) bool {
	switch name {
	case "RELAY_DELIVERY", "RELAY_AFTER_PUBLISH", "OUTBOX_PENDING", "OUTBOX_PUBLISHED", "KAFKA_PARTITIONER", "KAFKA_TOPIC_CONFIG", "ROUTER_SCHEMA_REGISTRY_URL":
		return true
	case "ROUTER_SCHEMA_REFRESH", "OUTBOX_COLUMN_ATTEMPTS", "OUTBOX_COLUMN_ERROR":
		return false
	}

	isRouting := strings.HasPrefix(name, "ROUTER_") && !strings.HasPrefix(name, "ROUTER_SCHEMA_REGISTRY_")
	return isRouting || strings.HasPrefix(name, "OUTBOX_COLUMN_")
}

// guardedDefaults returns the default of every guarded variable, which may be "".
var guardedDefaults = sync.OnceValue(func() map[string]string {
	defaults := make(map[string]string)
	Options{}.visitGuarded(func(name, _, envDefault string) { defaults[name] = cmp.Or(envDefault, debeziumDefaults[name]) })
	return defaults
})

// visitGuarded calls visit for each guarded variable of the options. value is empty if the field is zero.
func (o Options) visitGuarded(visit func(name, value, envDefault string)) {
	var walk func(config reflect.Value, prefix string)
	walk = func(config reflect.Value, prefix string) {
		for i := range config.NumField() {
			field := config.Type().Field(i)
			name, tagged := field.Tag.Lookup("env")
			switch value := config.Field(i); {
			case !tagged && value.Kind() == reflect.Struct:
				walk(value, prefix+field.Tag.Get("envPrefix"))
			case !tagged || !IsGuarded(prefix+name):
			case value.IsZero():
				visit(prefix+name, "", field.Tag.Get("envDefault"))
			default:
				visit(prefix+name, fmt.Sprint(value), field.Tag.Get("envDefault"))
			}
		}
	}

	for _, config := range []any{o.Relay, o.Outbox, o.Router, o.Kafka} {
		walk(reflect.ValueOf(config), "")
	}
}

// choices returns what the gate must know about the options. setup.Routed completes it.
func (o Options) choices() table.Choices {
	c := table.Choices{Defaults: guardedDefaults(), Explicit: splitNames(o.Relay.Explicit), Accept: splitNames(o.Relay.Accept)}
	c.Brokers = o.Kafka.ResolveSchemes().Brokers
	c.Variables = make(map[string]string)
	o.visitGuarded(func(name, value, envDefault string) {
		hasEffect := o.uses(name)
		if !hasEffect || (value != "" && value != envDefault) {
			c.Explicit = append(c.Explicit, name)
		}

		isDefault := value == "" || value == c.Defaults[name] || (name == "OUTBOX_PENDING" && value == o.Outbox.Columns.PublishedAt)
		if hasEffect && !isDefault {
			c.Variables[name] = o.withoutCredentials(name, cmp.Or(o.Relay.Templates[name], value))
		}
	})
	return c
}

// uses is false for a variable that the other settings refuse or ignore.
func (o Options) uses(name string) bool {
	isDebezium := o.Router.Format == string(identity.Debezium)
	switch name {
	case "OUTBOX_COLUMN_PARTITION_KEY":
		return !isDebezium
	case "OUTBOX_PUBLISHED":
		return cmp.Or(o.Relay.AfterPublish, checkpoint.Mark) == checkpoint.Mark
	case "KAFKA_TOPIC_CONFIG":
		return o.Kafka.TopicCreate
	}

	_, debeziumOnly := debeziumDefaults[name]
	return isDebezium || !debeziumOnly
}

var onlyPlaceholder = regexp.MustCompile(`^\{[^{}]*\}$`)

// withoutCredentials removes the registry's user and password, and the constant text of a field, which can be a token.
func (o Options) withoutCredentials(name, value string) string {
	switch name {
	case "ROUTER_SCHEMA_REGISTRY_URL":
		return o.Kafka.Schemas.PublicURL()
	case "ROUTER_HEADERS", "ROUTER_ENVELOPE":
		entries := strings.Split(value, ",")
		for i, entry := range entries {
			field, text, found := strings.Cut(entry, "=")
			text = strings.TrimSpace(text)
			if found && (!onlyPlaceholder.MatchString(text) || text == "{schema}" || text == "{table}") { // in a pipeline, those are constants
				entries[i] = field + "=" + table.Masked
			}
		}
		return strings.Join(entries, ",")
	}
	return value
}

func splitNames(list string) []string {
	return strings.Fields(strings.ToUpper(strings.ReplaceAll(list, ",", " ")))
}

// validateAccept refuses a name in RELAY_ACCEPT that no difference can have.
func (c Config) validateAccept() (errs []error) {
	for _, name := range splitNames(c.Accept) {
		if _, guarded := guardedDefaults()[name]; !guarded && !slices.Contains([]string{admission.ClusterVariable, admission.DatabaseVariable}, name) {
			name, _, _ = strings.Cut(name, "=") // the value may be a secret
			errs = append(errs, fmt.Errorf("RELAY_ACCEPT: the entry %q is invalid: list only the names of variables that a waiting relay reports, "+
				"such as DATABASE_URL,ROUTER_TOPIC", cmp.Or(name, "=")))
		}
	}
	return errs
}
