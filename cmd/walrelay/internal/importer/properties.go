package importer

import (
	"maps"
	"regexp"
	"slices"
	"strings"
)

// status classifies a property. If a property is classified twice, the higher status wins.
type status int

const (
	unclassified status = iota
	notNeeded
	translated
	manual // walrelay behaves the same only after the user has done what the detail says
	unsupported
)

func (s status) String() string {
	return [...]string{"unclassified", "not needed", "translated", "manual", "unsupported"}[s]
}

type property struct {
	name     string // as in the file; empty for an implied default
	value    string // may be a secret
	external bool   // the value has a placeholder that is resolved at deployment
	status   status
	detail   string
}

// propertySet is the configuration of a connector or worker. A nil set has no properties.
type propertySet struct {
	title  string
	byKey  map[string]*property // by Kafka Connect's name; several keys can share a property
	server bool                 // runs in Debezium Server
	worker *propertySet         // the worker that the connector's platform implies, or nil
}

var (
	// placeholder matches config providers, environment variables and Helm or Jinja expressions.
	placeholder = regexp.MustCompile(`\$\{|\{\{|^\$[A-Z_]+$`)
	// In a replacement, ${name} is a capture group.
	groupReference = regexp.MustCompile(`\$\{[A-Za-z][A-Za-z0-9]*\}`)
)

func newPropertySet(title string, values map[string]string) *propertySet {
	s := &propertySet{title: title, byKey: make(map[string]*property)}
	for name, value := range values {
		p := &property{name: name, value: strings.TrimSpace(value)}
		if strings.HasSuffix(name, ".replacement") {
			value = groupReference.ReplaceAllString(value, "")
		}

		p.external = placeholder.MatchString(value)
		if placeholder.MatchString(name) {
			p.status = unsupported
			p.detail = "has a placeholder in its name: replace it with its value"
		}
		s.byKey[name] = p
	}
	return s
}

func (s *propertySet) has(key string) bool { return s != nil && s.byKey[key] != nil }

// peek returns a property's value without classifying it, or "" if it is unset or a placeholder.
func (s *propertySet) peek(key string) string {
	if !s.has(key) || s.byKey[key].external {
		return ""
	}
	return s.byKey[key].value
}

// use returns a value that the records depend on, or fallback if it is missing, and classifies it
// as translated to target.
func (s *propertySet) use(key, fallback, target string) string {
	if !s.has(key) {
		return fallback
	}
	if s.byKey[key].external {
		s.refuse(key, "contains a placeholder: replace it with its value")
		return fallback
	}

	if value := s.byKey[key].value; strings.HasPrefix(value, `"`) || strings.HasPrefix(value, "'") {
		s.refuse(key, "starts with a quote, which Java reads as part of the value: remove the quotes")
		return fallback
	}

	s.classify(key, translated, target)
	return s.byKey[key].value
}

// useBool is like the method use, for a boolean property.
func (s *propertySet) useBool(key, fallback, target string) bool {
	value := strings.ToLower(s.use(key, fallback, target))
	if value != "true" && value != "false" {
		s.refuse(key, "must be true or false")
	}
	return value == "true"
}

// either returns key, or its name before Debezium 2.0 if the connector reads that. Debezium 1.x
// requires database.server.name, and later versions require topic.prefix.
func (s *propertySet) either(key, former string) string {
	switch old, current := s.has("database.server.name"), s.has("topic.prefix"); {
	case !s.has(former):
	case s.has(key):
		s.classify(former, notNeeded, "superseded by "+key)
	case old && !current:
		return former
	case current && !old:
		s.classify(former, notNeeded, "was removed in Debezium 2.0, which ignores it")
	default:
		s.refuse(former, "has an effect only before Debezium 2.0: rename it to "+key+" for 1.x, and otherwise remove it")
	}
	return key
}

// refuse classifies a property as unsupported, even if it is unset and its default is the cause.
func (s *propertySet) refuse(key, reason string) {
	if !s.has(key) {
		s.byKey[key] = &property{}
	}
	s.classify(key, unsupported, reason)
}

func (s *propertySet) classify(key string, st status, detail string) {
	if s.has(key) && s.byKey[key].status < st {
		s.byKey[key].status = st
		s.byKey[key].detail = detail
	}
}

// classifyRest classifies the unclassified properties with a prefix.
func (s *propertySet) classifyRest(prefix string, st status, detail string) {
	for _, key := range s.keys(prefix) {
		if s.byKey[key].status == unclassified {
			s.classify(key, st, detail)
		}
	}
}

// keys returns the sorted keys with a prefix.
func (s *propertySet) keys(prefix string) []string {
	if s == nil {
		return nil
	}
	keys := slices.DeleteFunc(slices.Collect(maps.Keys(s.byKey)), func(key string) bool { return !strings.HasPrefix(key, prefix) })
	slices.Sort(keys)
	return keys
}
