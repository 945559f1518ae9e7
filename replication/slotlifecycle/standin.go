package slotlifecycle

import (
	"cmp"
	"context"

	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"

	"walrelay/postgres/slot"
	"walrelay/postgres/table"
)

// StandIn runs the disk guard for a relay that may not publish, by the settings of the last leader.
type StandIn struct{ ctl *Controller }

// NewStandIn takes the last leader's options, without a Registry. own is the relay's Controller, which counts the gaps, or nil.
func NewStandIn(o Options, own *Controller) *StandIn {
	o.Registry = prometheus.NewRegistry()
	ctl := New(o)
	if own != nil {
		ctl.gaps = own.gaps
	}
	return &StandIn{ctl}
}

// Guard checks the slot once. It takes the advisory lock only to drop it, and changes nothing if another relay
// holds the lock, or if the last leader had another slot or publication.
func (s *StandIn) Guard(ctx context.Context) error {
	ctl := s.ctl
	return ctl.withSlot(ctx, func(sql *pgx.Conn, info table.Info, status slot.Status) error {
		if !ctl.decide(status).drop {
			return ctl.checkLimit(status)
		}

		return ctl.ifNoLeader(ctx, sql, info, s.dropLocked)
	})
}

// dropLocked reads the settings again, because a leader with keep may have come and gone.
func (s *StandIn) dropLocked(ctx context.Context) error {
	ctl := s.ctl
	return ctl.withSlot(ctx, func(sql *pgx.Conn, info table.Info, status slot.Status) error {
		last, err := ctl.stateTable.ReadSettings(ctx, sql, info)
		if err != nil || last.Keeps() {
			return err
		}

		record, _, err := ctl.stateTable.ReadSlot(ctx, sql)
		if err != nil || record.Slot != ctl.outbox.Names.Slot() || record.Publication.Version.Name != ctl.outbox.Names.Publication() {
			return err
		}

		_, err = ctl.discardIfReplaceable(ctx, sql, info, status)
		return cmp.Or(err, ctl.storeDeletes(ctx, sql, info))
	})
}
