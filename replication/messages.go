package replication

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/decoder"
	"walrelay/internal/engine/delivery"
	"walrelay/internal/store/state"
	"walrelay/internal/store/table"
)

// With REPLICATION_MESSAGE_PREFIX, the decoder turns logical messages into rows. They take the path of
// rows that the application has deleted, and count towards the ordinal of a position.

// messageOverhead bounds the bytes that pgoutput adds to the content of a logical message.
const messageOverhead = 128

// streamSuffix returns what the prefix adds to the name of the stream.
func (s *Source) streamSuffix() string {
	if s.Outbox.MessagePrefix == "" {
		return ""
	}
	return state.PrefixLabel + s.Outbox.MessagePrefix
}

// acceptMessages records that the slot's messages will be published, which outbox_emit requires. Call it
// only once the relay will keep the slot.
func (x *startup) acceptMessages(ctx context.Context) error {
	if x.outbox.MessagePrefix == "" {
		return nil
	}
	columns, err := x.outbox.ReadMessageColumns(ctx, x.sql, x.info)
	if err != nil {
		return err
	}
	x.messages.Initial = map[string]decoder.InitialValue{}
	var names []string
	for _, c := range columns {
		names = append(names, c.Name)
		x.messages.Initial[c.Name] = decoder.InitialValue{Text: c.Initial, Unknown: c.Computed}
	}
	x.messages.MaxBytes = x.shared.RowLimit
	if !x.store.Persistent() {
		x.log.Warn("outbox_emit refuses every event without walrelay_state", "remedy", "run "+x.outbox.Command("migrate up"))
		return nil
	}
	stored, err := x.source.stateTable.ReadMessages(ctx, x.sql, x.info)
	if err != nil {
		return err
	}
	next := stored.WithColumns(x.info.TableOID, names).WithStream(x.outbox.MessagePrefix, x.outbox.Names.Slot(), x.shared.RowLimit)
	x.messages.Former, x.messages.MaxBytes = next.Former, next.MaxBytes
	if next.Equal(stored) {
		return nil
	}
	return x.source.stateTable.WriteMessages(ctx, x.sql, x.info, next)
}

// fenceMessages stops earlier releases. It follows the session's last change of the phase.
func (x *startup) fenceMessages(ctx context.Context) error {
	if x.outbox.MessagePrefix == "" || !x.store.Persistent() {
		return nil
	}
	return x.source.stateTable.FenceMessages(ctx, x.sql, x.info)
}

// refuseMessages makes outbox_emit fail until acceptMessages, because the next slot may be dropped again.
func (x *startup) refuseMessages(ctx context.Context) error {
	if x.outbox.MessagePrefix == "" {
		return nil
	}
	stored, err := x.source.stateTable.ReadMessages(ctx, x.sql, x.info)
	if err != nil || stored.Slot == "" {
		return err
	}
	stored.Slot = ""
	return x.source.stateTable.WriteMessages(ctx, x.sql, x.info, stored)
}

// checkNoMessages keeps the disk guard of a relay with other settings from dropping a slot with messages.
func (s *Source) checkNoMessages(ctx context.Context, conn *pgx.Conn, v table.Info) error {
	stored, err := s.stateTable.ReadMessages(ctx, conn, v)
	if err != nil {
		return err
	}
	return s.stateTable.CheckMessages(stored, v)
}

// message handles a logical message.
func (x *session) message(fault *decoder.RowError) error {
	if ev := x.decoder.Event(); ev != nil {
		if err := x.checkFields(); err != nil {
			return err
		}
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

// checkFields ends the session if a message differs from the known columns because the table was altered.
// PostgreSQL announces that only before a row.
func (x *session) checkFields() error {
	if !x.live() || !x.decoder.UnfamiliarMessage() {
		return nil
	}
	var same bool
	err := x.lookup.query(func(ctx context.Context, conn *pgx.Conn) error {
		// The message's own transaction may have altered the table. Its lock ends once that is visible.
		_, err := conn.Exec(ctx, "/* walrelay:await-alter */ SELECT FROM "+x.outbox.Table.SQL()+" LIMIT 0")
		if err == nil {
			same, err = x.info.HasSameColumns(ctx, conn)
		}
		return err
	})
	switch {
	case err != nil:
		return fmt.Errorf("compare a message with the columns of %s: %w", x.outbox.Table, err)
	case !same:
		return delivery.ErrColumnsChanged
	}
	x.decoder.AcceptMessageFields()
	return nil
}

// checkColumns restarts a session with messages after an ALTER TABLE that no message has revealed, such as a
// new column with a default.
func (x *settling) checkColumns(ctx context.Context) error {
	if x.outbox.MessagePrefix == "" {
		return nil
	}
	same, err := x.info.HasSameColumns(ctx, x.sql)
	if err == nil && !same {
		x.requestRestart(delivery.ErrColumnsChanged)
	}
	return err
}
