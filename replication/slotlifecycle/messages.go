package slotlifecycle

import (
	"context"

	"walrelay/decoder"
	"walrelay/postgres/state"
)

// Logical messages have no copy outside the slot. walrelay_state therefore records whether a slot will
// be kept for them: outbox_emit fails unless it is, and the disk guard does not drop such a slot.

// acceptMessages records that the slot's messages will be published, which outbox_emit requires. Call it
// only once the relay will keep the slot.
func (s *Start) acceptMessages(ctx context.Context) (o decoder.MessageOptions, err error) {
	if s.outbox.MessagePrefix == "" {
		return o, nil
	}

	columns, err := s.outbox.ReadMessageColumns(ctx, s.sql, s.info)
	if err != nil {
		return o, err
	}

	o.Initial = map[string]decoder.InitialValue{}
	var names []string
	for _, c := range columns {
		names = append(names, c.Name)
		o.Initial[c.Name] = decoder.InitialValue{Text: c.Initial, Unknown: c.Computed}
	}

	o.MaxBytes = s.deps.RowLimit
	if !s.session.HasState {
		s.log.Warn("outbox_emit refuses every event without walrelay_state", "remedy", "run "+s.outbox.Command("migrate up"))
		return o, nil
	}

	stored, err := state.MessagesOf(s.outbox).Read(ctx, s.sql, s.info)
	if err != nil {
		return o, err
	}

	next := stored.WithColumns(s.info.TableOID, names).WithStream(s.outbox.MessagePrefix, s.outbox.Names.Slot(), s.deps.RowLimit)
	o.Former = next.Former
	o.MaxBytes = next.MaxBytes

	if next.Equal(stored) {
		return o, nil
	}

	return o, state.MessagesOf(s.outbox).Write(ctx, s.sql, s.info, next)
}

// refuseMessages makes outbox_emit fail until acceptMessages, because the next slot may be dropped again.
func (s *Start) refuseMessages(ctx context.Context) error {
	if s.outbox.MessagePrefix == "" {
		return nil
	}

	stored, err := state.MessagesOf(s.outbox).Read(ctx, s.sql, s.info)
	if err != nil {
		return err
	}
	if stored.Slot == "" {
		return nil
	}

	stored.Slot = ""
	return state.MessagesOf(s.outbox).Write(ctx, s.sql, s.info, stored)
}
