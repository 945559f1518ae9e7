package router

import (
	"fmt"
	"regexp"
	"strings"
)

// rename is a rule of ROUTER_TOPIC_RENAME. Like Kafka Connect's RegexRouter, it applies if the whole
// topic matches, and then replaces the first match, which can be shorter.
type rename struct {
	whole, first *regexp.Regexp
	replacement  string
}

func parseRenames(s string) (rules []rename, errs []error) {
	for entry := range strings.FieldsSeq(s) {
		expression, replacement, found := strings.Cut(entry, "=>")
		if !found {
			errs = append(errs, fmt.Errorf("ROUTER_TOPIC_RENAME: rule %s has no '=>': use expression=>replacement, without spaces", clip(entry)))
			continue
		}

		first, whole, err := compileRegex(expression)
		if err != nil {
			errs = append(errs, fmt.Errorf("ROUTER_TOPIC_RENAME: %w", err))
			continue
		}
		rules = append(rules, rename{whole: whole, first: first, replacement: replacement})
	}
	return rules, errs
}

// renamed applies the rules of ROUTER_TOPIC_RENAME in order.
func (d *debezium) renamed(topic string) (string, error) {
	for _, rule := range d.renames {
		if rule.whole.MatchString(topic) {
			match := rule.first.FindStringSubmatchIndex(topic)
			topic = string(rule.first.ExpandString(nil, rule.replacement, topic, match)) + topic[match[1]:]
		}
	}

	if fault := topicFault(topic); fault != "" {
		return "", unroutable("topic %s from ROUTER_TOPIC_RENAME %s: correct the rule", clip(topic), fault)
	}
	return topic, nil
}
