package audit

import (
	"context"
	"errors"
	"io"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
	"walrelay/postgres/shard"
	"walrelay/postgres/slot"
	"walrelay/relay"
)

// auditEvent answers walrelay audit --event-id.
func auditEvent(ctx context.Context, out io.Writer, o eventOptions, cfg config.Config, asJSON bool) error {
	o.BlockKeys = cfg.Relay.PoisonScope == relay.KeyScope
	for _, id := range shard.All(cfg.Relay.Shards) {
		o.Slots = append(o.Slots, slot.NewShardNames(cfg.Replication.Slot, cfg.Replication.Publication, id))
	}

	event, err := findEvent(ctx, o)
	switch {
	case ctx.Err() != nil:
		return errAuditInterrupted
	case errors.Is(err, errInvalidID):
		return &cli.UsageError{Err: err}
	case err != nil:
		return err
	case asJSON:
		err = printer.IndentedJSON(out, event)
	default:
		printEvent(out, event, cli.Program(ctx), cfg.Relay.AfterPublish)
	}

	return errors.Join(err, cli.ExitStatus(event.State == OnKafka))
}
