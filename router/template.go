package router

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"walrelay/outbox"
)

// placeholder is a name in braces: a built-in name, a capture group or a column. literal marks the
// text between placeholders.
type placeholder string

const (
	literal                  placeholder = ""
	servicePlaceholder       placeholder = "service"
	aggregatePlaceholder     placeholder = "aggregate"
	eventPlaceholder         placeholder = "event"
	aggregateTypePlaceholder placeholder = "aggregate_type"
	eventTypePlaceholder     placeholder = "event_type"
)

var builtInPlaceholders = []placeholder{servicePlaceholder, aggregatePlaceholder, eventPlaceholder, aggregateTypePlaceholder, eventTypePlaceholder}

// template is a parsed sequence of literals and placeholders.
type template []part

type part struct {
	name   placeholder
	text   string // a literal's text, or the service name
	column int    // 1-based index into Event.Columns, or 0
	group  int    // capture group of ROUTER_TOPIC_REGEX, or 0
}

// parseTemplate parses and validates ROUTER_TOPIC and registers its columns. groups are the
// SubexpNames of ROUTER_TOPIC_REGEX.
func parseTemplate(s string, cols *columns, groups []string) (template, error) {
	t, err := parseParts(s, "ROUTER_TOPIC", func(inside string) (part, error) {
		p := part{name: placeholder(inside)}
		if slices.Contains(builtInPlaceholders, p.name) {
			return p, nil
		}

		for i, group := range groups {
			if i > 0 && (inside == group || inside == strconv.Itoa(i)) {
				p.group = i
				return p, nil
			}
		}

		at, err := cols.require(inside, "ROUTER_TOPIC")
		p.column = 1 + at
		return p, err
	})
	if err != nil {
		return nil, err
	}

	return t, t.check(s)
}

// parseParts splits s into literals and placeholders, calling resolve for each placeholder.
func parseParts(s, setting string, resolve func(inside string) (part, error)) (template, error) {
	var t template
	for rest := s; rest != ""; {
		open := strings.IndexAny(rest, "{}")
		if open < 0 {
			open = len(rest)
		}
		if open > 0 {
			t = append(t, part{name: literal, text: rest[:open]})
			rest = rest[open:]
			continue
		}

		inside, after, closed := strings.Cut(rest[1:], "}")
		if rest[0] == '}' || !closed || strings.Contains(inside, "{") {
			return nil, fmt.Errorf("%s: unbalanced braces in %s: write each placeholder as {name}", setting, clip(s))
		}

		p, err := resolve(inside)
		if err != nil {
			return nil, err
		}

		t = append(t, p)
		rest = after
	}
	return t, nil
}

// check rejects a template that cannot produce a valid topic for any event.
func (t template) check(s string) error {
	shortest := 0
	fixed := true
	for _, p := range t {
		if p.name != literal {
			fixed = false
			shortest++ // no placeholder is ever empty
			continue
		}

		if c, found := illegal(p.text); found {
			return fmt.Errorf("ROUTER_TOPIC: %s %s", clip(s), invalidCharacter(c))
		}
		shortest += len(p.text)
	}

	if shortest > maxTopicLength {
		return fmt.Errorf("ROUTER_TOPIC produces topic names of at least %d bytes, over the limit of %d: shorten it", shortest, maxTopicLength)
	}

	if fault := topicFault(s); fixed && fault != "" {
		return fmt.Errorf("ROUTER_TOPIC: %s %s: use another name", clip(s), fault)
	}

	return nil
}

// fixed returns the topic if the template has no placeholders.
func (t template) fixed() (topic string, fixed bool) {
	if len(t) == 1 && t[0].name == literal {
		return t[0].text, true
	}
	return "", false
}

// setService substitutes {service} and validates the result.
func (t template) setService(name string) error {
	for i := range t {
		if t[i].name != servicePlaceholder {
			continue
		}
		if err := checkService(name); err != nil {
			return err
		}
		t[i].text = name
	}

	shortest := ""
	fixed := true
	for _, p := range t {
		if p.text == "" {
			fixed = false
			p.text = "x" // the shortest value of a placeholder
		}
		shortest += p.text
	}

	if len(shortest) > maxTopicLength {
		return fmt.Errorf("ROUTER_SERVICE: with the name %s, ROUTER_TOPIC produces topic names of at least %d bytes, over the limit of %d: shorten it",
			clip(name), len(shortest), maxTopicLength)
	}

	if fault := topicFault(shortest); fixed && fault != "" {
		return fmt.Errorf("ROUTER_SERVICE: with the name %s, ROUTER_TOPIC produces %q, which %s: use another name", clip(name), shortest, fault)
	}

	return nil
}

// render returns the topic of ev, given its normalised types and the regex's capture groups.
func (t template) render(ev *outbox.Event, aggregate, event string, groups []string) (string, error) {
	var b strings.Builder
	longest := part{}
	for _, p := range t {
		value := p.text
		var err error
		switch p.name {
		case aggregatePlaceholder:
			value, err = fill(p.name, aggregate, "aggregate type", ev.AggregateType)
		case aggregateTypePlaceholder:
			value, err = fill(p.name, string(ev.AggregateType), "aggregate type", ev.AggregateType)
		case eventPlaceholder:
			value, err = fill(p.name, event, "event type", ev.EventType)
		case eventTypePlaceholder:
			value, err = fill(p.name, string(ev.EventType), "event type", ev.EventType)
		default:
			if p.column > 0 {
				raw := ev.Columns[p.column-1].Text
				value, err = fill(p.name, string(raw), "column "+string(p.name), raw)
			}
			if p.group > 0 {
				value, err = fill(p.name, groups[p.group], "aggregate type", ev.AggregateType)
			}
		}
		if err != nil {
			return "", err
		}
		if p.name != literal && len(value) >= len(longest.text) {
			longest = part{name: p.name, text: value}
		}
		b.WriteString(value)
	}

	topic := b.String()
	// Each part is valid, but the whole name can still be too long or reserved.
	if fault := topicFault(topic); fault != "" {
		return "", unroutable("topic name from ROUTER_TOPIC %s: {%s} is %s", fault, longest.name, clip(longest.text))
	}

	return topic, nil
}

// fill validates a placeholder's value. column and raw describe its origin for the error.
func fill(name placeholder, value, column string, raw []byte) (string, error) {
	const fix = "set the row's topic, or correct the value"
	switch {
	case raw == nil:
		return "", unroutable("%s is NULL, and ROUTER_TOPIC needs it for {%s}: change ROUTER_TOPIC if no row has that value, or %s", column, name, fix)
	case value == "":
		return "", unroutable("%s %s yields an empty value for {%s} in ROUTER_TOPIC: %s", column, clip(string(raw)), name, fix)
	}

	if c, found := illegal(value); found {
		return "", unroutable("%s %s %s: %s, or map it in ROUTER_TOPIC_MAP", column, clip(string(raw)), invalidCharacter(c), fix)
	}
	return value, nil
}
