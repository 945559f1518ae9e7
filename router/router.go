// Package router converts outbox events to Kafka records: topic, key, value and headers.
// Users may rely only on Config.
//
// It is deterministic, and uses no I/O, clock, goroutine or logger.
package router

import (
	"errors"
	"fmt"
	"regexp"

	"walrelay/outbox"
)

// Unroutable is a permanent error: the event cannot be converted with this configuration. Reason
// names the invalid part of the row, and never quotes a payload or header value.
type Unroutable struct{ Reason string }

func (u *Unroutable) Error() string { return "unroutable: " + u.Reason }

// DeadLetter returns the topic, which is unknown, and the error code for the dead-letter table.
func (u *Unroutable) DeadLetter() (topic, code string) { return "", "unroutable" }

func unroutable(format string, args ...any) error {
	return &Unroutable{Reason: fmt.Sprintf(format, args...)}
}

// Applications can insert arbitrary event types, so the topic cache limits both its entries and
// their key length, to about 3 MB in total.
const (
	maxCachedTopics = 4096
	maxCacheKey     = 512
)

// Router converts events to records. It caches topics and is not safe for concurrent use.
type Router struct {
	template  template
	byEvent   topicMap
	columns   columns
	allowed   patterns
	headers   []field
	overrides overrides
	regex     *regexp.Regexp // ROUTER_TOPIC_REGEX, or nil
	debezium  *debezium      // nil in other formats, as is cloudEvents

	cloudEvents *cloudEvents
	source      []byte              // value of the outbox_source header; nil omits it
	topics      map[topicKey]string // cache of valid topics
	key         []byte              // reused buffer for topicKey.columns
}

// topicKey holds the inputs of a topic: the row's topic column, or else its types and the
// template's columns.
type topicKey struct {
	explicit, aggregate, event, columns string
	nullAggregate                       bool // the aggregate type is NULL rather than empty
}

func (k *topicKey) length() int { return len(k.aggregate) + len(k.event) + len(k.columns) }

// New returns a Router, or the joined errors of cfg.Validate. The database name is the default for
// ROUTER_SERVICE.
func New(cfg Config, database string) (*Router, error) {
	r, errs := cfg.parse()
	if len(errs) > 0 {
		return nil, errors.Join(errs...)
	}

	service := cfg.ServiceOf(database)
	if err := r.template.setService(service); err != nil { // parse has accepted ROUTER_SERVICE if it is set
		return nil, fmt.Errorf("ROUTER_SERVICE is empty, and the name of database %q cannot be used instead: %w", database, err)
	}
	if r.cloudEvents != nil && cfg.Source == "" {
		r.cloudEvents.source = escapeURI("/" + service)
	}

	return r, nil
}

// Service returns the value of {service}, or "" if the topic template does not contain it.
func (r *Router) Service() string {
	for _, p := range r.template {
		if p.name == servicePlaceholder {
			return p.text
		}
	}
	return ""
}

// Route resets rec and fills it with the record of ev. Any error leaves rec empty, and is an
// *Unroutable or that of LimitExpansion. In the native format:
//
//   - Topic: the row's topic if it is not NULL; else the ROUTER_TOPIC_MAP entry for its aggregate
//     and event, for its aggregate, or for its event type if it has no aggregate type; else
//     ROUTER_TOPIC.
//   - Key: the partition key, else the aggregate id; nil only if both are NULL.
//   - Value: the payload, unchanged; nil (a tombstone) if it is NULL.
//   - Headers: event_id, event_type, aggregate_type, aggregate_id, created_at and position, each if
//     it has a value; then ROUTER_HEADERS; then the headers column, with the prefix "writer_" on
//     names that would shadow the relay's; then outbox_source (see NewForTable).
//   - Partition and timestamp: from the ROUTER_PARTITION and ROUTER_TIMESTAMP columns.
//
// rec does not alias ev. Route does not allocate once rec's buffer has grown and the topic is
// cached.
func (r *Router) Route(ev *outbox.Event, rec *Record) error {
	rec.Reset()
	if err := r.columns.check(ev); err != nil {
		return err
	}
	ev = r.debezium.prepare(ev)
	topic, err := r.topic(ev)
	if err != nil {
		return err
	}

	if err := r.format(rec, ev); err != nil {
		rec.Reset()
		return err
	}
	if err := r.debezium.checkSize(rec, topic); err != nil {
		rec.Reset()
		return err
	}

	r.addSource(rec, ev)
	rec.Topic = topic
	rec.EventType = rec.copied(ev.EventType)
	rec.AggregateType = rec.copied(ev.AggregateType)
	return nil
}

// format sets the parts of rec that depend on ROUTER_FORMAT, and then the partition and timestamp.
func (r *Router) format(rec *Record, ev *outbox.Event) (err error) {
	rec.reserve(ev)
	switch {
	case r.debezium != nil:
		r.debezium.write(rec, ev, r.headers)
	case r.cloudEvents != nil:
		err = r.cloudEvents.write(rec, ev, r.headers)
	default:
		err = r.native(rec, ev)
	}
	if err != nil {
		return err
	}

	return r.overrides.applyOverrides(rec, ev)
}

// native sets the key, value and headers of rec in the native format.
func (r *Router) native(rec *Record, ev *outbox.Event) error {
	rec.addFixedHeaders(ev)
	rec.addFields(r.headers, ev)
	if err := rec.addWriterHeaders(ev.Headers); err != nil {
		return err
	}

	rec.Value = rec.copied(ev.Payload)
	return nil
}

// Known returns the topic of ev, ignoring a topic column that is invalid or not allowed. It returns "" if no
// valid topic can be derived, or if the values that determine it were not read.
//
// The result can be outside ROUTER_TOPIC_ALLOW if ev does not name its own topic. Check Allows before you send it to Kafka.
func (r *Router) Known(ev *outbox.Event) string {
	if ev.TopicUnread || r.columns.check(ev) != nil {
		return ""
	}

	ev = r.debezium.prepare(ev)
	topic, err := r.topic(ev)
	if err == nil || !r.hasOwnTopic(ev) {
		return topic
	}

	without := *ev
	without.Topic = nil
	topic, err = r.topic(&without)
	if err != nil {
		return ""
	}

	return topic
}

// hasOwnTopic reports whether the topic column decides the topic of ev.
func (r *Router) hasOwnTopic(ev *outbox.Event) bool { return ev.Topic != nil && r.debezium == nil }

// Key returns the value from which Route builds the record key, or nil if the record has none. Events
// with equal values have equal record keys. The result may alias ev. If ev.KeyUnread is set, it is
// nil although the record has a key.
func (r *Router) Key(ev *outbox.Event) []byte {
	switch {
	case ev.KeyUnread:
		return nil
	case r.debezium != nil:
		return r.debezium.keyText(ev)
	}
	return ev.Key()
}

// topic returns the event's topic, from the cache if possible. A derived topic that is valid but not
// allowed is returned together with its error.
func (r *Router) topic(ev *outbox.Event) (string, error) {
	if r.hasOwnTopic(ev) {
		if topic, ok := r.topics[topicKey{explicit: string(ev.Topic)}]; ok {
			return topic, nil
		}

		explicit := string(ev.Topic)
		if fault := topicFault(explicit); fault != "" {
			return "", unroutable("topic %s of the row %s: use a valid topic name, or NULL to apply ROUTER_TOPIC", clip(explicit), fault)
		}
		if err := r.allowed.check(explicit); err != nil {
			return "", err
		}

		r.cacheTopic(topicKey{explicit: explicit}, explicit)
		return explicit, nil
	}

	r.key = r.template.columns(r.key[:0], ev)
	if topic, ok := r.topics[topicKey{aggregate: string(ev.AggregateType), event: string(ev.EventType),
		columns: string(r.key), nullAggregate: ev.AggregateType == nil}]; ok {
		return topic, nil
	}

	topic, err := r.resolveTopic(ev)
	if err != nil {
		return "", err
	}

	if r.debezium != nil {
		topic, err = r.debezium.renamed(topic)
		if err != nil {
			return "", err
		}
	}

	if err := r.allowed.check(topic); err != nil {
		return topic, err
	}

	r.cacheTopic(topicKey{aggregate: string(ev.AggregateType), event: string(ev.EventType), columns: string(r.key), nullAggregate: ev.AggregateType == nil}, topic)
	return topic, nil
}

// resolveTopic applies ROUTER_TOPIC_MAP and then the template. It allocates, so topic caches it.
func (r *Router) resolveTopic(ev *outbox.Event) (string, error) {
	aggregate := kebab(string(ev.AggregateType))
	event := kebabEvent(aggregate, string(ev.EventType))
	keys := []mapKey{{aggregate, event}, {aggregate, ""}}
	if ev.AggregateType == nil {
		whole, _ := parseMapKey(string(ev.EventType)) // parse the event type as aggregate.event
		keys = append([]mapKey{whole, {event, ""}}, keys...)
	}

	for _, key := range keys {
		if topic, ok := r.byEvent[key]; ok {
			return topic, nil
		}
	}

	if r.regex != nil {
		return r.renderMatch(ev, aggregate, event)
	}

	return r.template.render(ev, aggregate, event, nil)
}

func (r *Router) cacheTopic(key topicKey, topic string) {
	if key.length() > maxCacheKey {
		return
	}

	// Clearing the whole cache avoids per-event bookkeeping. Few services have this many event
	// types.
	if len(r.topics) >= maxCachedTopics {
		clear(r.topics)
	}
	r.topics[key] = topic
}
