package sink

import (
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"
)

// Class determines how the relay handles a failed record.
type Class uint8

const (
	// Session means that the record is not at fault. The relay starts a new database session, which
	// reads the row again and retries it.
	Session Class = iota
	// Row means that a batch was rejected for its content. The relay retries its records in smaller
	// batches; a record that is rejected alone is unpublishable.
	Row
	// Topic means that the topic is missing or access is denied. Produce then returns ErrPending
	// for it, and a *TopicError after KAFKA_UNKNOWN_TOPIC_WAIT.
	Topic
	// Fatal means that retrying cannot help, so the relay exits.
	Fatal

	numClasses
)

func (c Class) String() string {
	if c >= numClasses {
		return "unknown"
	}
	return [numClasses]string{Session: "session", Row: "row", Topic: "topic", Fatal: "fatal"}[c]
}

// Classify returns the class of an error passed to an Acker or returned by Produce.
//
// Session is the default, because retrying never loses a record. It covers unknown error codes,
// network errors, canceled contexts and kgo's own errors, such as a closed client.
func Classify(err error) Class {
	if _, ok := errors.AsType[*RowError](err); ok {
		return Row
	}
	if _, ok := errors.AsType[*TopicError](err); ok {
		return Topic
	}
	if kafka, ok := errors.AsType[*kerr.Error](err); ok {
		return classifyCode(kafka)
	}
	return Session
}

func classifyCode(err *kerr.Error) Class {
	switch err {
	// The batch exceeds the topic's message or segment size. Produce checks max.message.bytes
	// first, so usually that limit was lowered recently or the relay may not read it.
	case kerr.MessageTooLarge, kerr.RecordListTooLarge,
		// The broker rejected a record: no key on a compacted topic, broker-side validation, or an
		// internal topic.
		kerr.InvalidRecord, kerr.PolicyViolation, kerr.InvalidTopicException,
		// A checksum mismatch or, before Kafka 2.4, no key on a compacted topic. Class Row suits
		// both: the record is retried, which fixes corruption in transit, but not forever.
		kerr.CorruptMessage:
		return Row

	case kerr.UnknownTopicOrPartition, kerr.UnknownTopicID, kerr.InconsistentTopicID,
		kerr.TopicAuthorizationFailed,
		// The topic uses an old message format without headers and idempotence, or Event Hubs rejects the codec.
		kerr.UnsupportedForMessageFormat:
		return Topic

	// Missing cluster-wide ACLs. Brokers before 2.8 require IdempotentWrite on the cluster.
	case kerr.ClusterAuthorizationFailed, kerr.TransactionalIDAuthorizationFailed,
		// transaction.max.timeout.ms is below TransactionTimeout.
		kerr.InvalidTransactionTimeout,
		// zstd requires Kafka 2.1.
		kerr.UnsupportedCompressionType:
		return Fatal
	}

	// These codes are deliberately Session:
	//
	// Authentication errors (see kafkaauth.IsFailure) do not depend on the record. The connectivity tracker
	// decides whether they stop the relay.
	//
	// UNKNOWN_SERVER_ERROR may be caused by a record, but an unhealthy broker returns it for every
	// record. As Row it would dead-letter valid rows one by one.
	//
	// INVALID_TIMESTAMP normally means clock skew, which affects all records. For explicit
	// timestamps see wrapTimestampError.
	//
	// INVALID_REQUIRED_ACKS, INVALID_REQUEST and UNSUPPORTED_VERSION are transient during a rolling
	// upgrade.
	//
	// PRODUCER_FENCED, INVALID_PRODUCER_EPOCH and OUT_OF_ORDER_SEQUENCE_NUMBER invalidate the
	// producer id, not the record.
	return Session
}
