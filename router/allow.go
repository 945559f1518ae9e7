package router

import (
	"fmt"
	"path"
	"strings"

	"walrelay/internal/commalist"
)

// patterns is the parsed ROUTER_TOPIC_ALLOW. An empty list allows every topic.
type patterns []string

// parsePatterns parses comma-separated glob patterns. Topic names contain no slash, so path.Match
// applies unchanged.
func parsePatterns(s string) (patterns, []error) {
	var all patterns
	var errs []error
	for _, pattern := range commalist.Split(s) {
		if _, err := path.Match(pattern, ""); err != nil || strings.ContainsAny(pattern, "{}/ ") {
			errs = append(errs, fmt.Errorf("ROUTER_TOPIC_ALLOW: %s is not a valid topic pattern: use for example orders.* or *.created", clip(pattern)))
			continue
		}
		all = append(all, pattern)
	}
	return all, errs
}

// Allows reports whether ROUTER_TOPIC_ALLOW permits a topic. Unlike most other methods, it is safe for concurrent use.
func (r *Router) Allows(topic string) bool { return r.allowed.allow(topic) }

func (ps patterns) allow(topic string) bool {
	for _, pattern := range ps {
		if ok, _ := path.Match(pattern, topic); ok {
			return true
		}
	}
	return len(ps) == 0
}

// check returns an *Unroutable if the topic is not allowed.
func (ps patterns) check(topic string) error {
	if ps.allow(topic) {
		return nil
	}
	return unroutable("topic %s matches no pattern of ROUTER_TOPIC_ALLOW: allow the topic, or correct the row", clip(topic))
}
