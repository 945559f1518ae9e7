package main

import (
	"context"
	"errors"
	"io"

	"walrelay/cmd/walrelay/internal/audit"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
	"walrelay/postgres/shard"
	"walrelay/postgres/slot"
	"walrelay/relay"
)

// auditEvent answers walrelay audit --event-id.
func auditEvent(ctx context.Context, out io.Writer, o audit.EventOptions, cfg config.Config, asJSON bool) error {
	o.BlockKeys = cfg.Relay.PoisonScope == relay.KeyScope
	for _, id := range shard.All(cfg.Relay.Shards) {
		o.Slots = append(o.Slots, slot.NewShardNames(cfg.Replication.Slot, cfg.Replication.Publication, id))
	}

	event, err := audit.Find(ctx, o)
	switch {
	case ctx.Err() != nil:
		return errAuditInterrupted
	case errors.Is(err, audit.ErrInvalidID):
		return &usageError{err}
	case err != nil:
		return err
	case asJSON:
		err = printIndentedJSON(out, event)
	default:
		printer.Event(out, event, program(ctx), cfg.Relay.AfterPublish)
	}

	return errors.Join(err, exitStatus(event.State == audit.OnKafka))
}
