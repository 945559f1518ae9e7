package router

import (
	"fmt"
	"regexp"
	"slices"

	"walrelay/outbox"
)

// parseTopic parses ROUTER_TOPIC, which may refer to capture groups of ROUTER_TOPIC_REGEX.
func (r *Router) parseTopic(c *Config) (template, error) {
	var groups []string
	if c.TopicRegex != "" {
		var err error
		_, r.regex, err = compileRegex(c.TopicRegex)
		if err != nil {
			return nil, fmt.Errorf("ROUTER_TOPIC_REGEX: %w", err)
		}
		groups = r.regex.SubexpNames()
	}
	return parseTemplate(c.topic(), &r.columns, groups)
}

// compileRegex returns an expression as it is written, and anchored to the whole text.
func compileRegex(expression string) (written, whole *regexp.Regexp, err error) {
	written, err = regexp.Compile(expression) // first, so that a stray parenthesis cannot close the anchoring group
	if err != nil {
		return nil, nil, err
	}

	whole, err = regexp.Compile(`\A(?:` + expression + `)\z`)
	return written, whole, err
}

// TypeIsTopic reports whether an aggregate type can be used as the topic, because ROUTER_TOPIC_REGEX does not match it.
// It is safe for concurrent use.
func (r *Router) TypeIsTopic(aggregateType string) bool {
	_, mapped := r.byEvent[mapKey{kebab(aggregateType), ""}]
	return r.regex != nil && !r.regex.MatchString(aggregateType) && !mapped && r.Allows(aggregateType)
}

// renderMatch renders the topic with the capture groups of ROUTER_TOPIC_REGEX. An aggregate type
// that does not match is used as the topic.
func (r *Router) renderMatch(ev *outbox.Event, aggregate, event string) (string, error) {
	if ev.AggregateType == nil {
		return "", unroutable("aggregate type is NULL, and ROUTER_TOPIC_REGEX needs it: " +
			"unset ROUTER_TOPIC_REGEX and run walrelay accept if no row has that value, or set the aggregate type")
	}

	of := string(ev.AggregateType)
	if groups := r.regex.FindStringSubmatch(of); groups != nil {
		t := r.template
		if r.debezium != nil { // Debezium accepts an empty capture group
			t = slices.DeleteFunc(slices.Clone(t), func(p part) bool { return p.group > 0 && groups[p.group] == "" })
		}
		return t.render(ev, aggregate, event, groups)
	}

	if fault := topicFault(of); fault != "" {
		return "", unroutable("aggregate type %s does not match ROUTER_TOPIC_REGEX, and as a topic it %s: change the type or the expression", clip(of), fault)
	}

	return of, nil
}
