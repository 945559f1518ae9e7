package slotlifecycle

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"

	"github.com/jackc/pgx/v5"

	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/pgbugs"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

var errPublicationGap = &delivery.RestartError{
	Reason: delivery.ReasonGap,
	Text:   "the publication was interrupted: restarting the session to recover from the gap",
}

// publication creates and checks the publication, and records its version. Only the leader uses it.
// PostgreSQL silently omits rows that were inserted while the publication excluded them. The relay
// compares catalog versions, so that it also detects an interruption that is already over.
type publication struct {
	slots        *slot.Manager
	log          *slog.Logger
	latest       *delivery.LatestAdmission
	gaps         *Gaps
	tableRemoved func() bool // may be nil

	unlogged []string // partitions at the last check
}

// check makes every check of the publication while a stream runs. An error ends the session. If the stream may
// have omitted rows since r was recorded, check reports the gap. If it may still be omitting them, check first calls distrust.
func (p *publication) check(ctx context.Context, conn *pgx.Conn, info table.Info, status slot.Status, r *state.SlotRecord, distrust func()) error {
	p.reportUnlogged(status.UnloggedPartitions)

	if err := p.slots.CheckPublication(ctx, conn, status, info); err != nil {
		distrust()
		if status.Omits() && (p.tableRemoved == nil || !p.tableRemoved()) {
			_, gapErr := p.gaps.open(ctx, conn, info, publicationGap(*r, status))
			err = errors.Join(err, gapErr)
		}
		return err
	}

	gap, err := p.compare(ctx, conn, info, status, r)
	if err == nil && gap.Open {
		return errPublicationGap
	}
	return err
}

// publicationGap returns the range of WAL since the publication was last known to be intact.
func publicationGap(r state.SlotRecord, status slot.Status) state.Gap {
	return state.Gap{Cause: state.CausePublication, From: cmp.Or(r.Verified, r.Confirmed, r.Publication.TableSince), To: status.Current}
}

// compare compares the publication with the version in r. If it was recreated, or changed and changed back, it may have
// omitted inserts, so compare records and returns a WAL gap. Otherwise the gap is zero. It updates r to the current version.
func (p *publication) compare(ctx context.Context, conn *pgx.Conn, info table.Info, status slot.Status, r *state.SlotRecord) (opened state.Gap, err error) {
	interrupted, err := p.slots.Interrupted(ctx, conn, status, r.Publication)
	if err != nil {
		return opened, err
	}

	g := publicationGap(*r, status)
	switch old := r.Publication.Version; {
	case old.Name == "":
		p.warnIfUnverified(status)
	case interrupted:
		opened, err = p.gaps.open(ctx, conn, info, g)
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
		p.log.Warn("the publication was redefined: if it excluded the table in between, the stream lacks events in this range",
			"publication", status.Version.Name, "from_lsn", g.From.String(), "to_lsn", g.To.String(), "remedy", remedy+p.slots.Outbox.Command("audit"))
	}

	p.warnOfStaleDefinition(info, status, r.Publication.Version)
	return opened, p.record(ctx, conn, info, status, r)
}

// warnOfStaleDefinition logs if the walsender may go on with the old version of the publication. The relay cannot
// see whether it does. A new walsender is safe once it starts after the transactions that were open during the change.
func (p *publication) warnOfStaleDefinition(info table.Info, status slot.Status, old state.PublicationVersion) {
	if old.Name == "" || !status.Version.RedefinedSince(old) || !pgbugs.StalePublication.Affects(info.Version) {
		return
	}

	p.log.Warn("the stream may keep the publication's old definition, and then also omits later events or sends excluded ones",
		"publication", status.Version.Name, "reason", pgbugs.Name(info.Version)+" has a bug: "+pgbugs.StalePublication.What,
		"remedy", "unless the writers were stopped or locked out for the change, wait until the open transactions have ended and the slot has caught up, "+
			"restart the relay, and run "+p.slots.Outbox.Command("audit")+"; to prevent this, "+pgbugs.UpgradeAdvice(info.Version))
}

// warnIfUnverified handles a slot for which no version of the publication is recorded. It reports
// no gap, because Status.RecentlyPublished is also true for many intact publications.
func (p *publication) warnIfUnverified(status slot.Status) {
	if status.RecentlyPublished {
		p.log.Warn("unverified WAL range: the publication may have changed after the slot's position; if it excluded the table, the stream lacks events",
			"publication", status.Version.Name, "from_lsn", status.ConfirmedFlush.String(), "to_lsn", status.Current.String(),
			"remedy", "none if the publication is unchanged since the slot was created or last read; otherwise run "+p.slots.Outbox.Command("audit"))
	}
}

// prepare creates and validates the publication. Before the first slot is created, it
// also records the version, so that an interruption before the first stream is detected.
func (p *publication) prepare(ctx context.Context, conn *pgx.Conn, info table.Info, status slot.Status, r *state.SlotRecord) error {
	err := p.slots.EnsurePublication(ctx, conn, status, info)
	if err != nil {
		return err
	}
	if status.Slot || r.Slot != "" {
		return nil
	}

	if !status.Publication {
		status, err = p.slots.Status(ctx, conn)
		if err != nil {
			return err
		}
	}
	return p.record(ctx, conn, info, status, r)
}

// record makes the current version of the publication the one to compare with.
func (p *publication) record(ctx context.Context, conn *pgx.Conn, info table.Info, status slot.Status, r *state.SlotRecord) error {
	current := r.Publication
	current.Version = status.Version

	if current.TableOID != status.TableOID {
		current.TableOID = status.TableOID
		current.TableSince = status.Current
	}

	if current != r.Publication && p.latest.MayHaveState() {
		err := state.PublicationOf(p.slots.Outbox).Write(ctx, conn, info, current)
		if errors.Is(err, state.ErrLocked) {
			return nil // the next check tries again
		}
		if err != nil {
			return err
		}
	}

	r.Publication = current
	r.Verified = status.ConfirmedFlush
	return nil
}

// adopt records the version of the publication for an inherited slot, and when
// streaming resumes after a WAL gap. If the publication has changed since the last recorded
// version, the gap is extended to cover that period.
func (p *publication) adopt(ctx context.Context, conn *pgx.Conn, info table.Info, r *state.SlotRecord, gap *state.Gap) error {
	old := r.Publication.Version
	if old.Name != "" && !gap.Open {
		return nil
	}

	status, err := p.slots.Status(ctx, conn)
	if err != nil {
		return err
	}

	if err := p.slots.CheckPublication(ctx, conn, status, info); err != nil {
		return err
	}

	if old.Name == "" {
		p.warnIfUnverified(status)
	}

	changed := gap.Open && old.Name != "" && status.Version.RedefinedSince(old)
	if changed {
		gap.From = min(gap.From, r.Verified)
		p.warnOfStaleDefinition(info, status, old)
	}
	if changed || gap.Open && gap.Cause == state.CausePublication {
		if err := p.extendGapPastWriters(ctx, conn, info, gap); err != nil {
			return err
		}
	}

	return p.record(ctx, conn, info, status, r)
}

// extendGapPastWriters waits for the running write transactions and extends the gap past their
// commits. ALTER PUBLICATION does not wait for them, so they may hold rows that the stream omits.
func (p *publication) extendGapPastWriters(ctx context.Context, conn *pgx.Conn, info table.Info, gap *state.Gap) error {
	p.log.Info("the publication has changed: waiting for running write transactions before streaming")
	if err := p.slots.AwaitWriters(ctx, conn); err != nil {
		return err
	}

	end, err := insertLSN(ctx, conn)
	if err != nil {
		return err
	}

	gap.To = max(gap.To, end)
	return state.GapOf(p.slots.Outbox).Write(ctx, conn, info, *gap)
}

// reportUnlogged logs each unlogged partition once.
func (p *publication) reportUnlogged(partitions []string) {
	for _, name := range partitions {
		if !slices.Contains(p.unlogged, name) {
			p.log.Error("a partition is unlogged: its rows are not streamed, and are lost if PostgreSQL crashes",
				"relation", name, "remedy", postgres.ShowSQL("ALTER TABLE %s SET LOGGED", name))
		}
	}
	p.unlogged = partitions
}
