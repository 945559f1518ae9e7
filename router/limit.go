package router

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
