package relay

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// impliedDefaults are the values that equal an unset variable without being its envDefault.
var impliedDefaults = map[string]string{
	"ROUTER_KEY_CONVERTER":    "string",
	"ROUTER_VALUE_CONVERTER":  "string",
	"ROUTER_HEADER_CONVERTER": "simple",
	"ROUTER_EXPAND_JSON":      "false",
	"ROUTER_BINARY_HANDLING":  "bytes",
	"ROUTER_DECIMAL_HANDLING": "precise",
	"ROUTER_TIME_PRECISION":   "adaptive",
}

// IsGuarded reports whether a relay waits if this variable is lost. Those decide which rows are sent, where, and in which bytes.
// ROUTER_SERVICE has rules of its own.
func IsGuarded(name string) bool {
	switch name {
	case "OUTBOX_PENDING", "KAFKA_PARTITIONER", "ROUTER_SCHEMA_REGISTRY_URL":
		return true
	case state.ServiceVariable, "ROUTER_SCHEMA_REFRESH", "OUTBOX_COLUMN_ATTEMPTS", "OUTBOX_COLUMN_ERROR":
		return false
	}

	isRouting := strings.HasPrefix(name, "ROUTER_") && !strings.HasPrefix(name, "ROUTER_SCHEMA_REGISTRY_")
	return isRouting || strings.HasPrefix(name, "OUTBOX_COLUMN_")
}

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
			case field.Tag.Get("secret") == "true":
				visit(prefix+name, "set", "")
			default:
				visit(prefix+name, fmt.Sprint(value), field.Tag.Get("envDefault"))
			}
		}
	}

	for _, config := range []any{o.Outbox, o.Router, o.Kafka} {
		walk(reflect.ValueOf(config), "")
	}
}

// choices returns what the gate must know about the options.
func (o Options) choices() table.Choices {
	c := table.Choices{Custom: make(map[string]string), Explicit: splitNames(o.Relay.Explicit), Accept: splitNames(o.Relay.Accept)}
	c.Brokers = o.Kafka.ResolveSchemes().Brokers
	o.visitGuarded(func(name, value, envDefault string) {
		if value == "" || value == envDefault {
			return
		}

		c.Explicit = append(c.Explicit, name)
		redundant := value == impliedDefaults[name] || name == "OUTBOX_PENDING" && value == o.Outbox.Columns.PublishedAt
		if !redundant {
			c.Custom[name] = value
		}
	})
	return c
}

func splitNames(list string) []string {
	return strings.Fields(strings.ToUpper(strings.ReplaceAll(list, ",", " ")))
}

// validateAccept refuses a name in RELAY_ACCEPT that no difference can have.
func (c Config) validateAccept() (errs []error) {
	known := []string{state.ClusterVariable, state.DatabaseVariable, state.ServiceVariable}
	Options{}.visitGuarded(func(name, _, _ string) { known = append(known, name) })

	for _, name := range splitNames(c.Accept) {
		if !slices.Contains(known, name) {
			name, _, _ = strings.Cut(name, "=") // the value may be a secret
			errs = append(errs, fmt.Errorf("RELAY_ACCEPT: the entry %q is invalid: list only the names of variables that a waiting relay reports, "+
				"such as DATABASE_URL,ROUTER_TOPIC", cmp.Or(name, "=")))
		}
	}
	return errs
}
