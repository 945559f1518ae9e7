package slotlifecycle

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/jackc/pgx/v5"

	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/pgbugs"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// PostgreSQL silently omits rows that were inserted while the publication excluded them. The relay
// compares catalog versions, so that it also detects an interruption that is already over.

var errPublicationGap = &delivery.RestartError{
	Reason: delivery.ReasonGap,
	Text:   "the publication was interrupted: restarting the session to recover from the gap",
}

// publicationGap returns the range of WAL since the publication was last known to be intact.
func publicationGap(r state.SlotRecord, status slot.Status) state.Gap {
	return state.Gap{Cause: state.CausePublication, From: cmp.Or(r.Verified, r.Confirmed, r.Publication.TableSince), To: status.Current}
}

// comparePublication compares the publication with the version in r. If it was recreated, or
// changed and changed back, it may have omitted inserts, so comparePublication records and returns
// a WAL gap. Otherwise the gap is zero. It updates r to the current version.
func (ctl *Controller) comparePublication(ctx context.Context, conn *pgx.Conn, info table.Info, status slot.Status,
	r *state.SlotRecord) (opened state.Gap, err error) {
	interrupted, err := ctl.slots.Interrupted(ctx, conn, status, r.Publication)
	if err != nil {
		return opened, err
	}

	g := publicationGap(*r, status)
	switch old := r.Publication.Version; {
	case old.Name == "":
		ctl.warnIfUnverified(status)
	case interrupted:
		opened, err = ctl.openGap(ctx, conn, info, g)
		if errors.Is(err, state.ErrLocked) {
			return state.Gap{}, nil // the gap is logged; the next check tries again to store it
		}
		if err != nil {
			return opened, err
		}
	case status.Version.RedefinedSince(old):
		remedy := "none after a single ALTER PUBLICATION or ALTER TABLE; otherwise run "
		if pgbugs.StalePublication.Affects(info.Version) {
			remedy = "run "
		}
		if r.Publication.TableOID != status.TableOID {
			remedy = "the table is a new one: unless it joined the publication before its first event, run "
		}
		ctl.log.Warn("the publication was redefined: if it excluded the table in between, the stream lacks events in this range",
			"publication", status.Version.Name, "from_lsn", g.From.String(), "to_lsn", g.To.String(), "remedy", remedy+ctl.outbox.Command("audit"))
	}

	ctl.warnOfStaleDefinition(info, status, r.Publication.Version)
	return opened, ctl.recordPublication(ctx, conn, info, status, r)
}

// warnOfStaleDefinition logs if the walsender may go on with the old version of the publication. The relay cannot
// see whether it does. A new walsender is safe once it starts after the transactions that were open during the change.
func (ctl *Controller) warnOfStaleDefinition(info table.Info, status slot.Status, old state.PublicationVersion) {
	if old.Name == "" || !status.Version.RedefinedSince(old) || !pgbugs.StalePublication.Affects(info.Version) {
		return
	}

	ctl.log.Warn("the stream may keep the publication's old definition, and then also omits later events or sends excluded ones",
		"publication", status.Version.Name, "reason", pgbugs.Name(info.Version)+" has a bug: "+pgbugs.StalePublication.What,
		"remedy", "unless the writers were stopped or locked out for the change, wait until the open transactions have ended and the slot has caught up, "+
			"restart the relay, and run "+ctl.outbox.Command("audit")+"; to prevent this, "+pgbugs.UpgradeAdvice(info.Version))
}

// warnIfUnverified handles a slot for which no version of the publication is recorded. It reports
// no gap, because Status.RecentlyPublished is also true for many intact publications.
func (ctl *Controller) warnIfUnverified(status slot.Status) {
	if status.RecentlyPublished {
		ctl.log.Warn("unverified WAL range: the publication may have changed after the slot's position; if it excluded the table, the stream lacks events",
			"publication", status.Version.Name, "from_lsn", status.ConfirmedFlush.String(), "to_lsn", status.Current.String(),
			"remedy", "none if the publication is unchanged since the slot was created or last read; otherwise run "+ctl.outbox.Command("audit"))
	}
}

// preparePublication creates and validates the publication. Before the first slot is created, it
// also records the version, so that an interruption before the first stream is detected.
func (ctl *Controller) preparePublication(ctx context.Context, conn *pgx.Conn, info table.Info, status slot.Status, r *state.SlotRecord) error {
	err := ctl.slots.EnsurePublication(ctx, conn, status, info)
	if err != nil {
		return err
	}
	if status.Slot || r.Slot != "" {
		return nil
	}

	if !status.Publication {
		status, err = ctl.slots.Status(ctx, conn)
		if err != nil {
			return err
		}
	}
	return ctl.recordPublication(ctx, conn, info, status, r)
}

// recordPublication makes the current version of the publication the one to compare with.
func (ctl *Controller) recordPublication(ctx context.Context, conn *pgx.Conn, info table.Info, status slot.Status, r *state.SlotRecord) error {
	p := r.Publication
	p.Version = status.Version

	if p.TableOID != status.TableOID {
		p.TableOID = status.TableOID
		p.TableSince = status.Current
	}

	if p != r.Publication && ctl.latest.MayHaveState() {
		err := state.PublicationOf(ctl.outbox).Write(ctx, conn, info, p)
		if errors.Is(err, state.ErrLocked) {
			return nil // the next check tries again
		}
		if err != nil {
			return err
		}
	}

	r.Publication = p
	r.Verified = status.ConfirmedFlush
	return nil
}

// adoptPublication records the version of the publication for an inherited slot, and when
// streaming resumes after a WAL gap. If the publication has changed since the last recorded
// version, the gap is extended to cover that period.
func (s *Start) adoptPublication(ctx context.Context) error {
	old := s.record.Publication.Version
	if old.Name != "" && !s.gap.Open {
		return nil
	}

	status, err := s.lifecycle.slots.Status(ctx, s.sql)
	if err != nil {
		return err
	}

	if err := s.lifecycle.slots.CheckPublication(ctx, s.sql, status, s.info); err != nil {
		return err
	}

	if old.Name == "" {
		s.lifecycle.warnIfUnverified(status)
	}

	changed := s.gap.Open && old.Name != "" && status.Version.RedefinedSince(old)
	if changed {
		s.gap.From = min(s.gap.From, s.record.Verified)
		s.lifecycle.warnOfStaleDefinition(s.info, status, old)
	}
	if changed || s.gap.Open && s.gap.Cause == state.CausePublication {
		if err := s.extendGapPastWriters(ctx); err != nil {
			return err
		}
	}

	return s.lifecycle.recordPublication(ctx, s.sql, s.info, status, &s.record)
}

// extendGapPastWriters waits for the running write transactions and extends the gap past their
// commits. ALTER PUBLICATION does not wait for them, so they may hold rows that the stream omits.
func (s *Start) extendGapPastWriters(ctx context.Context) error {
	s.log.Info("the publication has changed: waiting for running write transactions before streaming")
	if err := s.lifecycle.slots.AwaitWriters(ctx, s.sql); err != nil {
		return err
	}

	end, err := insertLSN(ctx, s.sql)
	if err != nil {
		return err
	}

	s.gap.To = max(s.gap.To, end)
	return state.GapOf(s.outbox).Write(ctx, s.sql, s.info, s.gap)
}

// reportUnlogged logs each unlogged partition once.
func (ctl *Controller) reportUnlogged(partitions []string) {
	reported := ctl.warnedUnlogged.Swap(&partitions)
	for _, name := range partitions {
		if reported == nil || !slices.Contains(*reported, name) {
			ctl.log.Error("a partition is unlogged: its rows are not streamed, and are lost if PostgreSQL crashes",
				"relation", name, "remedy", postgres.ShowSQL("ALTER TABLE %s SET LOGGED", name))
		}
	}
}
