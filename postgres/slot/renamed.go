package slot

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// ChangedSlotError is the refusal of a REPLICATION_SLOT that would abandon an intact slot. It wraps a
// *postgres.FatalError.
type ChangedSlotError struct {
	Former  string // the slot of the last relay
	refusal *postgres.FatalError
}

func (e *ChangedSlotError) Error() string { return e.refusal.Error() }
func (e *ChangedSlotError) Unwrap() error { return e.refusal }

// CheckNames returns a *postgres.FatalError if the configured names would abandon the intact stream
// that r describes, as a mistyped name does. The relay would otherwise report and store a WAL gap.
// CheckNames writes nothing, and queries only if a name has changed.
func (m *Manager) CheckNames(ctx context.Context, conn *pgx.Conn, info table.Info, r state.SlotRecord) error {
	publication := r.Publication.Version.Name
	if r.Slot == m.Names.Slot() && publication == m.Names.Publication() {
		return nil
	}
	if r.Slot == "" || r.Publication.TableOID != info.TableOID { // the record of a cloned schema names another table's slot
		return nil
	}

	last := Manager{Outbox: m.Outbox, Names: NewNames(r.Slot, publication)}
	former, err := last.Status(ctx, conn)
	if err != nil {
		return err
	}
	if !former.Usable(info) {
		return nil
	}

	status, err := m.Status(ctx, conn)
	switch {
	case err != nil:
		return err
	case r.Slot != m.Names.Slot() && (!status.Usable(info) || status.ConfirmedFlush > r.Limit): // an older slot lacks no event
		return m.otherSlotError(status, r.Slot)
	case publication == m.Names.Publication() || !former.Publishes():
		return nil
	case !status.Publishes():
		return m.otherPublicationError(publication, "does not exist or does not publish its inserts")
	case status.RecentlyPublished && (m.shows() != state.ShowsAll || r.DeletedAt != 0):
		return m.checkNewPublication(ctx, conn, status, publication)
	}

	return nil
}

// checkNewPublication verifies a publication that may be newer than WAL in the slot. PostgreSQL 18 skips
// such WAL, and the table cannot supply its events.
func (m *Manager) checkNewPublication(ctx context.Context, conn *pgx.Conn, status Status, recorded string) error {
	same, err := m.SameInserts(ctx, conn, recorded, status.Current)
	switch {
	case err != nil:
		return fmt.Errorf("verify that publication %q covers the WAL that is not yet published: %w", m.Names.Publication(), err)
	case same:
		return nil
	}
	return m.otherPublicationError(recorded, "may be newer than the WAL that the slot still holds")
}

// Interrupted reports whether the recorded publication may have omitted inserts since it was recorded.
// If REPLICATION_PUBLICATION has changed, status describes another one, so it queries the recorded one.
func (m *Manager) Interrupted(ctx context.Context, conn *pgx.Conn, status Status, r state.PublicationRecord) (bool, error) {
	name := r.Version.Name
	if name == "" || name == m.Names.Publication() || r.TableOID != status.TableOID {
		return status.Version.InterruptedSince(r.Version), nil
	}

	last := Manager{Outbox: m.Outbox, Names: NewNames(m.Names.Slot(), name)}
	former, err := last.Status(ctx, conn)
	if err != nil {
		return false, err
	}
	return !former.Publishes() || former.Version.InterruptedSince(r.Version), nil
}

func (m *Manager) otherSlotError(status Status, recorded string) error {
	// In one statement, the slot is dropped only if the copy has succeeded.
	change := "to rename the slot, stop all relays and run" + postgres.ShowSQL("%s FROM pg_catalog.pg_copy_logical_replication_slot(%s, %s)",
		DropSQL(recorded), postgres.Literal(recorded), postgres.Literal(m.Names.Slot()))
	if status.Slot {
		change = "to change to another slot of this table, keep a relay running with the old name until it has passed that slot's confirmed LSN"
	}

	return &ChangedSlotError{Former: recorded, refusal: &postgres.FatalError{
		Reason: fmt.Sprintf("the last relay of table %s used slot %q, which is intact, but this one would use %q", m.Outbox.Table, recorded, m.Names.Slot()),
		Remedy: "restore REPLICATION_SLOT; or, " + change,
	}}
}

func (m *Manager) otherPublicationError(recorded, problem string) error {
	return &postgres.FatalError{
		Reason: fmt.Sprintf("the last relay of table %s used publication %q, which is intact, but this one would use %q, which %s",
			m.Outbox.Table, recorded, m.Names.Publication(), problem),
		Remedy: fmt.Sprintf("restore REPLICATION_PUBLICATION; to change the publication, run %s with the new name, "+
			"and keep a relay running with the old name until it has caught up", m.Outbox.Command("migrate up")),
	}
}
