package router

import "fmt"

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
