package router

import "fmt"

// LimitExpansion makes Route stop building a value of more than limit bytes with ROUTER_EXPAND_JSON, and return
// an *ExpansionError instead. A limit of 0 is none.
//
// Only this conversion can grow faster than its payload: a schema repeats the path of each nested object, and an
// array repeats each field's name in all its elements.
func (r *Router) LimitExpansion(limit int) {
	if r.debezium != nil && r.debezium.expand {
		r.debezium.expander.limit = limit
	}
}

// exceeded reports whether the value that begins at e.start has passed the limit. The encoders then omit parts of
// it, which is safe because it stays above the limit, and checkSize rejects it.
func (e *expander) exceeded(dst []byte) bool { return e.limit > 0 && len(dst)-e.start > e.limit }

// checkSize must follow write, which leaves an incomplete value if it exceeds the limit.
func (d *debezium) checkSize(rec *Record, topic string) error {
	if d != nil && d.expander.limit > 0 && len(rec.Value) > d.expander.limit {
		return &ExpansionError{Topic: topic, Limit: d.expander.limit}
	}
	return nil
}

// ExpansionError rejects a row whose record has grown too large to be sent.
type ExpansionError struct {
	Topic string
	Limit int // bytes
}

func (e *ExpansionError) Error() string {
	return fmt.Sprintf("topic %q: the record takes more than %d bytes with ROUTER_EXPAND_JSON: "+
		"raise KAFKA_MAX_MESSAGE_BYTES, and the topic's max.message.bytes if that is lower", e.Topic, e.Limit)
}

// DeadLetter returns the topic and the error code, which are those of a record that the sink finds too large.
func (e *ExpansionError) DeadLetter() (topic, code string) { return e.Topic, "too_large" }
