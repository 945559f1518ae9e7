package replication

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"walrelay/decoder"
	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/state"
)

// With REPLICATION_MESSAGE_PREFIX, the decoder turns logical messages into rows. They take the path of
// rows that the application has deleted, and count towards the ordinal of a position.

// prefixLabel separates the prefix from the rest of the stream's name in walrelay_state.
const prefixLabel = " messages:"

// streamSuffix returns what the prefix adds to the name of the stream.
func (s *Source) streamSuffix() string {
	if s.Outbox.MessagePrefix == "" {
		return ""
	}
	return prefixLabel + s.Outbox.MessagePrefix
}

// checkPrefix refuses to stream without the prefix that the last leader has used. The slot would advance
// past those messages, which have no other copy.
func (x *startup) checkPrefix(stored *state.Progress) error {
	if stored == nil {
		return nil
	}
	_, former, found := strings.Cut(stored.OtherStream, prefixLabel)
	if !found || former == x.outbox.MessagePrefix {
		return nil
	}
	return &postgres.FatalError{
		Reason: fmt.Sprintf("the last relay published the logical messages with the prefix %q, which this one would skip", former),
		Remedy: fmt.Sprintf("set REPLICATION_MESSAGE_PREFIX=%s; or, if all of them are published and no more are emitted, run as the table's owner: %s",
			former, x.source.stateTable.ForgetProgressSQL()),
	}
}

// message handles a logical message.
func (x *session) message(fault *decoder.RowError) error {
	if fault != nil && x.live() && errors.Is(fault, decoder.ErrUnknownField) {
		return errColumnsChanged // the field may belong to a new column, which the next session knows
	}
	if ev := x.decoder.Event(); ev != nil {
		return x.insert(ev, fault)
	}
	if !x.decoder.IgnoredMessage() {
		return nil
	}
	x.source.metrics.ignored.Inc()
	if time.Since(x.source.warnedIgnored) >= time.Minute {
		x.source.warnedIgnored = time.Now()
		x.log.Warn("a logical message is not published, because it is not transactional and would survive a rollback",
			"prefix", x.outbox.MessagePrefix, "remedy", "pass true as the first argument of pg_logical_emit_message")
	}
	return nil
}
