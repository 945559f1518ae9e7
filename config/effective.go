package config

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// Value is a setting's effective value, formatted for display.
type Value struct {
	Name    string `json:"name"`
	Value   string `json:"value"`
	Default bool   `json:"default"` // equal to the default
}

// Effective lists all settings in the order of Config. Secrets appear only as "(set)", and
// DATABASE_URL without its password.
func Effective(cfg Config) []Value {
	var all []Value
	for _, s := range Settings() {
		field := reflect.ValueOf(cfg).FieldByIndex(s.index)
		v := Value{Name: s.Name, Value: formatValue(field.Interface()), Default: field.IsZero()}
		if def, err := defaultOf(s); err == nil {
			v.Default = reflect.DeepEqual(def, field.Interface())
		}

		switch {
		case s.Name == "DATABASE_URL":
			v.Value = cfg.Database.Redacted()
		case s.Secret && !field.IsZero():
			v.Value = "(set)"
		case s.Secret:
			v.Value = ""
		case strings.Contains(v.Value, "@"): // may be a URL with a password
			v.Value = "…" + v.Value[strings.LastIndex(v.Value, "@"):]
		}

		all = append(all, v)
	}
	return all
}

// formatValue returns a setting as it is written in the environment.
func formatValue(value any) string {
	switch value := value.(type) {
	case []string:
		return strings.Join(value, ",")
	case map[string]string:
		var pairs []string
		for _, name := range slices.Sorted(maps.Keys(value)) {
			pairs = append(pairs, name+"="+value[name])
		}
		return strings.Join(pairs, ",")
	}
	return fmt.Sprint(value)
}

// defaultOf returns the parsed default of a setting.
func defaultOf(s Setting) (any, error) {
	holder := s.newHolder()
	err := parseError(holder, map[string]string{s.Name: s.Default})
	return reflect.ValueOf(holder).Elem().Field(0).Interface(), err
}
