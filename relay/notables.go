package relay

import (
	"context"

	"github.com/jackc/pgx/v5"

	"walrelay/delivery/batch"
	"walrelay/postgres/table"
	"walrelay/replication"
)

// tableSteps are the steps that use walrelay_state or the dead-letter table. The relay of walrelay compare omits them.
type tableSteps interface {
	beforeStreaming(stopCtx, abortCtx context.Context, o *replication.Opening) error
	beforePolling(context.Context, batch.Lender) error
	checkGate(context.Context, *pgx.Conn, table.Info) error
	verifySettings(context.Context, *pgx.Conn, table.Info) error
}

type noTableSteps struct{}

func (noTableSteps) beforeStreaming(_, _ context.Context, _ *replication.Opening) error { return nil }
func (noTableSteps) beforePolling(context.Context, batch.Lender) error                  { return nil }
func (noTableSteps) checkGate(context.Context, *pgx.Conn, table.Info) error             { return nil }
func (noTableSteps) verifySettings(context.Context, *pgx.Conn, table.Info) error        { return nil }

// withoutOwnTables turns off the shards, the dead letters and the reconciliation scan.
func (o Options) withoutOwnTables() Options {
	o.Shard = 0
	o.Relay.Shards = 1
	o.Relay.OnPoison = Halt
	o.Relay.DeadLetterTopic = ""
	o.Relay.SweepInterval = 0
	return o
}
