package registry

import (
	"cmp"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"sync"

	"walrelay/router"
)

// recordName restricts text from rows before it becomes part of a subject and a URL path.
var recordName = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^\w[\w.-]{0,254}$`) })

func (c Config) subject(topic, record string) string {
	return strings.NewReplacer("{topic}", topic, "{record}", record).Replace(cmp.Or(c.Subject, "{topic}-value"))
}

// contextPrefix starts a subject that names its schema context, as in ":.shop:orders-value".
const contextPrefix = ":."

// contextOf returns the prefix of a subject that names its context, such as ":.shop:", or "".
func contextOf(subject string) string {
	if !strings.HasPrefix(subject, contextPrefix) {
		return ""
	}
	name, _, _ := strings.Cut(subject[1:], ":")
	return ":" + name + ":"
}

// inContextOf returns subject in the context of parent, unless it names its own.
func inContextOf(parent, subject string) string {
	if contextOf(subject) != "" {
		return subject
	}
	return contextOf(parent) + subject
}

func (c Config) recordTemplate() string {
	if c.Record == "" && strings.Contains(c.Subject, "{record}") {
		return "{event_type}"
	}
	return c.Record
}

// AppendRecordName appends the name that ROUTER_SCHEMA_RECORD gives a routed record, if any.
func (c Config) AppendRecordName(dst []byte, rec *router.Record) []byte {
	for rest := c.recordTemplate(); rest != ""; {
		if after, ok := strings.CutPrefix(rest, "{event_type}"); ok {
			dst = append(dst, rec.EventType...)
			rest = after
		} else if after, ok := strings.CutPrefix(rest, "{aggregate_type}"); ok {
			dst = append(dst, rec.AggregateType...)
			rest = after
		} else {
			dst = append(dst, rest[0])
			rest = rest[1:]
		}
	}
	return dst
}

func (c Config) validateSubjects() (errs []error) {
	if strings.ContainsAny(c.subject("topic", "Record"), "{}") {
		errs = append(errs, fmt.Errorf("ROUTER_SCHEMA_SUBJECT: %q has an unknown placeholder: use {topic} and {record}", c.Subject))
	}

	example := router.Record{EventType: []byte("Created"), AggregateType: []byte("Order")}
	if c.Record != "" && !recordName().Match(c.AppendRecordName(nil, &example)) {
		errs = append(errs,
			fmt.Errorf("ROUTER_SCHEMA_RECORD: %q is not a record name: use letters, digits, dots, hyphens, underscores, {event_type} and {aggregate_type}", c.Record))
	}

	if _, err := parseVersions(c.Version); err != nil {
		errs = append(errs, err)
	}

	return errs
}

const latestVersion = -1

// versions maps subjects to pinned versions. The empty subject stands for all others.
type versions map[string]int

func (v versions) of(subject string) int { return cmp.Or(v[subject], v[""], latestVersion) }

func parseVersions(text string) (versions, error) {
	pinned := versions{}
	for item := range strings.SplitSeq(cmp.Or(text, "latest"), ",") {
		at := strings.LastIndex(item, "=")
		subject := strings.TrimSpace(item[:max(at, 0)])
		value := strings.TrimSpace(item[at+1:])
		version, err := strconv.ParseInt(value, 10, 32)
		if value == "latest" {
			version = latestVersion
		} else if err != nil || version < 1 {
			return nil, fmt.Errorf("ROUTER_SCHEMA_VERSION: %q is not a version: use latest, a positive number or subject=number", item)
		}

		if pinned[subject] != 0 {
			return nil, fmt.Errorf("ROUTER_SCHEMA_VERSION: %q conflicts with an earlier item: remove one of them", item)
		}
		pinned[subject] = int(version)
	}
	return pinned, nil
}
