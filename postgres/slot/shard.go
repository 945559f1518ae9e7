package slot

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/searchpath"
	"walrelay/postgres/shard"
	"walrelay/postgres/table"
)

// ForShard returns a manager for a shard of the same table, with its own Outbox and Names.
func (m *Manager) ForShard(id shard.ID) *Manager {
	part := *m
	part.Outbox = m.Outbox.ForShard(id)
	part.Names = NewShardNames(m.Names.configured.slot, m.Names.configured.publication, id)
	part.Outbox.Names = part.Names
	return &part
}

// checkShardPublication returns an error unless a shard's publication selects exactly its rows.
// With any other filter, shards would miss rows or publish each other's.
func (m *Manager) checkShardPublication(ctx context.Context, conn *pgx.Conn, status Status, info table.Info) error {
	if m.Outbox.Shard.Whole() || len(status.otherOutboxes) > 0 {
		return nil
	}

	if status.Publishes() {
		same, err := m.Outbox.HasShardFilter(ctx, conn, info, status.RowFilter)
		if err != nil {
			return err
		}
		if same {
			return nil
		}
	}

	return &postgres.ModeError{
		Cause: postgres.CausePublication,
		Reason: fmt.Sprintf("publication %q is missing or does not publish exactly the rows of shard %v of table %s",
			m.Names.Publication(), m.Outbox.Shard, m.Outbox.Table),
		Remedy: fmt.Sprintf("run %s %d as the owner of the table, which creates or corrects the publications",
			m.Outbox.Command("reshard"), m.Outbox.Shard.Count),
	}
}

// EnsureShardPublications calls EnsurePublication for each of count shards. The publications have
// no effect until a slot is read with them.
func (m *Manager) EnsureShardPublications(ctx context.Context, conn *pgx.Conn, count int) error {
	return m.eachPublication(ctx, conn, count, (*Manager).EnsurePublication)
}

// RepairShardPublications is like EnsureShardPublications, but also corrects existing ones.
func (m *Manager) RepairShardPublications(ctx context.Context, conn *pgx.Conn, count int) error {
	return m.eachPublication(ctx, conn, count, (*Manager).repairPublication)
}

func (m *Manager) eachPublication(ctx context.Context, conn *pgx.Conn, count int,
	f func(*Manager, context.Context, *pgx.Conn, Status, table.Info) error) error {
	for _, id := range shard.All(count) {
		part := m.ForShard(id)
		info, err := part.Outbox.Describe(ctx, conn)
		if err != nil {
			return err
		}

		if err := part.Outbox.CheckRowFilters(info); err != nil {
			return err
		}

		status, err := part.Status(ctx, conn)
		if err != nil {
			return err
		}

		if err := f(part, ctx, conn, status, info); err != nil {
			return err
		}
	}
	return nil
}

// repairPublication is like EnsurePublication, but also corrects the publication of a shard.
func (m *Manager) repairPublication(ctx context.Context, conn *pgx.Conn, status Status, info table.Info) (err error) {
	if status.Publication && errors.As(m.checkShardPublication(ctx, conn, status, info), new(*postgres.ModeError)) {
		if err := m.correctPublication(ctx, conn, status, info); err != nil {
			return err
		}
		status, err = m.Status(ctx, conn)
	}
	if err != nil {
		return err
	}
	return m.EnsurePublication(ctx, conn, status, info)
}

// correctPublication gives the publication of a shard its options and its row filter, in one transaction.
func (m *Manager) correctPublication(ctx context.Context, conn *pgx.Conn, status Status, info table.Info) error {
	alter := m.Alteration(status, info.Version)
	name := postgres.Ident(m.Names.Publication())
	options := fmt.Sprintf("ALTER PUBLICATION %s SET (%s)", name, publicationOptions)
	if alter.atRisk() && (!status.Inserts || (!status.ViaRoot && info.Kind == "p")) { // no lock protects that change
		return &postgres.FatalError{
			Reason: fmt.Sprintf("the options of publication %q exclude the rows of table %s", m.Names.Publication(), m.Outbox.Table),
			Remedy: alter.ShowDefinition(options) + "and repeat this command",
		}
	}

	statements := append(alter.Locks(), options, fmt.Sprintf("ALTER PUBLICATION %s SET TABLE %s", name, m.memberSQL(info)))
	_, err := postgres.QuerySimple(ctx, conn.PgConn(), strings.Join(statements, "; "))
	switch {
	case postgres.IsLockTimeout(err):
		return fmt.Errorf("correct publication %q: %w: repeat this command", m.Names.Publication(), err)
	case err != nil:
		return fmt.Errorf("correct publication %q: %w", m.Names.Publication(), err)
	}
	return nil
}

// memberSQL returns the table as a publication lists it.
func (m *Manager) memberSQL(info table.Info) string {
	if m.Outbox.Shard.Whole() {
		return m.Outbox.Table.SQL()
	}
	return fmt.Sprintf("%s WHERE (%s)", m.Outbox.Table.SQL(), info.Definition.Filter)
}

// DropShardPublication drops the publication of a shard. It never drops that of a whole table. It
// fails with a lock timeout while a long transaction writes to the table.
func (m *Manager) DropShardPublication(ctx context.Context, conn *pgx.Conn) error {
	status, err := m.Status(ctx, conn)
	if err != nil {
		return err
	}
	if m.Outbox.Shard.Whole() || !status.Member {
		return nil
	}

	if _, err := postgres.QuerySimple(ctx, conn.PgConn(), searchpath.ForEventTriggers(m.DropPublicationSQL())); err != nil {
		return fmt.Errorf("drop publication %q: %w", m.Names.Publication(), err)
	}
	return nil
}

// DropPublicationSQL returns statements that must run in one transaction.
//
// DROP PUBLICATION does not lock the table. A concurrent UPDATE or DELETE first lists the table's publications
// and then looks up each, so without the lock it can fail with "cache lookup failed for publication".
func (m *Manager) DropPublicationSQL() string {
	return strings.Join(postgres.LockOutWritersSQL(m.Outbox.Table.SQL()), "; ") + "; DROP PUBLICATION IF EXISTS " + postgres.Ident(m.Names.Publication())
}

// CreateWithSQL creates the slot on an ordinary connection, and disables its lock_timeout. On a release with
// pgbugs.IncompleteSlot, the caller must then wait for the open writers.
func (m *Manager) CreateWithSQL(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	return (&Planner{Conn: conn, Outbox: *m.Outbox, Info: info, Slot: m.Names.Slot(), Failover: m.Failover}).createSlot(ctx)
}
