package sink

import (
	"errors"
	"fmt"
)

// ErrPending means that Produce cannot accept the record yet, usually because its topic is being
// looked up. The caller keeps the entry and retries after Wake.
var ErrPending = errors.New("the record's topic is being looked up")

// A Reason identifies why a row is unpublishable.
type Reason string

// The reasons are label values of walrelay_sink_records_refused_total.
const (
	TooLarge     Reason = "too_large"     // exceeds the maximum batch size
	NoKey        Reason = "no_key"        // no key, but the topic is compacted
	InvalidTopic Reason = "invalid_topic" // Kafka rejects the topic name
	NoPartition  Reason = "no_partition"  // the explicit partition does not exist
	BadTimestamp Reason = "bad_timestamp" // the topic rejects the explicit timestamp
	NoSchema     Reason = "schema"        // no registered schema accepts the value
)

// A RowError means that a row cannot be published unless it or its topic is changed. Most are
// detected before sending, so that other records in the batch are unaffected.
type RowError struct {
	Topic  string
	Reason Reason
	Err    error // the cause and the fix
}

func (e *RowError) Error() string { return fmt.Sprintf("topic %q: %v", e.Topic, e.Err) }
func (e *RowError) Unwrap() error { return e.Err }

// DeadLetter returns the topic and the error code to store with the dead letter.
func (e *RowError) DeadLetter() (topic, code string) { return e.Topic, string(e.Reason) }

// A TopicError means that a topic has been unwritable for KAFKA_UNKNOWN_TOPIC_WAIT. Produce returns
// it for every record of the topic until a background lookup finds the topic fixed.
type TopicError struct {
	topic  string
	remedy string // the suggested fix
	Err    error  // the broker's error
}

func (e *TopicError) Error() string {
	return fmt.Sprintf("topic %q cannot be written to: %v: %s", e.topic, e.Err, e.remedy)
}
func (e *TopicError) Unwrap() error { return e.Err }

// DeadLetter returns the topic and the error code to store with the dead letter.
func (e *TopicError) DeadLetter() (topic, code string) { return e.topic, "topic" }
