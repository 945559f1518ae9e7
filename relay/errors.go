package relay

import (
	"walrelay/delivery"
	"walrelay/postgres"
)

// Errors that [Relay.Run] may return. Match pointers to them with [errors.As].
type (
	// FatalError is a problem that retrying cannot solve, such as a missing table or privilege.
	// Its fields Reason and Remedy describe the problem and the fix.
	FatalError = postgres.FatalError

	// ModeError reports that streaming is impossible and that the relay may not poll instead.
	// It also has Reason and Remedy.
	ModeError = postgres.ModeError

	// PoisonError identifies the unpublishable Row at which the relay halted.
	PoisonError = delivery.PoisonError

	// PublishError wraps the error with which Kafka failed a record.
	PublishError = delivery.PublishError
)
