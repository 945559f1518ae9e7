package relay

import (
	"context"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// warnOfSlot logs once that the slot of this outbox retains WAL which the relay will not read.
func (s *sources) warnOfSlot(ctx context.Context, conn *pgx.Conn) error {
	if s.warnedSlot || !s.tables.HasSlot() {
		return nil
	}

	name := s.slots.Names.Slot()
	status, err := s.slots.Status(ctx, conn)
	owned := false
	if err == nil && status.Slot {
		owned, err = slot.Owned(ctx, conn, &s.outbox)
	}
	if postgres.IsRefused(conn, err) {
		s.log.Warn("cannot check whether a replication slot retains WAL", "slot", name, "error", err)
		return nil
	}
	if !owned {
		return err
	}

	s.warnedSlot = true
	remedy := "if no relay will stream from it again:" + postgres.ShowSQL("%s", slot.DropSQL(name))
	switch shows, err := state.ReadShows(ctx, conn, &s.outbox, table.Info{}); {
	case err != nil:
		remedy = slot.UnknownAdvice(err)
	case shows == state.ShowsSome:
		remedy = slot.UnreadAdvice
	}

	s.log.Warn("a replication slot retains WAL while the relay polls", "slot", name, "remedy", remedy)
	return nil
}

// guardBetweenSessions returns a function that runs the disk guard until its context is cancelled.
func (s *sources) guardBetweenSessions() func(context.Context) error {
	if s.lifecycle != nil {
		return s.lifecycle.GuardBetweenSessions().Run
	}

	return func(ctx context.Context) error {
		<-ctx.Done()
		return nil
	}
}
