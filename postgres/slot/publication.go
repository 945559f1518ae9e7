package slot

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/searchpath"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// OtherOutboxes returns the outbox tables, other than except, that the publication lists
// explicitly.
func OtherOutboxes(ctx context.Context, conn *pgx.Conn, publication string, except outbox.Table) ([]outbox.Table, error) {
	rows := postgres.Prepared(ctx, conn, `/* walrelay:published */
SELECT n.nspname::text, c.relname::text FROM pg_publication p JOIN pg_publication_rel r ON r.prpubid = p.oid
JOIN pg_class c ON c.oid = r.prrelid JOIN pg_namespace n ON n.oid = c.relnamespace WHERE p.pubname = $1 AND NOT p.puballtables`, publication)

	published, err := postgres.Collect(rows, pgx.RowToStructByPos[outbox.Table])
	if err != nil {
		return nil, fmt.Errorf("list the tables of publication %q: %w", publication, err)
	}
	if len(published) == 0 {
		return nil, nil
	}

	taken, _, err := table.Discover(ctx, conn)
	return slices.DeleteFunc(taken, func(t outbox.Table) bool { return t == except || !slices.Contains(published, t) }), err
}

// EnsurePublication creates the publication if it is missing, and validates it.
func (m *Manager) EnsurePublication(ctx context.Context, sql *pgx.Conn, status Status, info table.Info) (err error) {
	if !status.Publication {
		create := "/* walrelay:publication */ " + m.createPublicationSQL(info)
		if m.Outbox.Shard.Whole() { // a shard's row filter is an expression
			create = searchpath.ForEventTriggers(create)
		}

		if _, err := postgres.QuerySimple(ctx, sql.PgConn(), create); err != nil {
			if !postgres.IsAnswer(err) || postgres.IsLockTimeout(err) {
				return fmt.Errorf("create publication %q: %w", m.Names.Publication(), err)
			}

			command := m.createPublicationSQL(info)
			if id := m.Outbox.Shard; !id.Whole() {
				command = fmt.Sprintf("RELAY_SHARDS=%d %s", id.Count, m.Outbox.Command("migrate up"))
			}

			return &postgres.ModeError{
				Cause:  postgres.CausePublication,
				Reason: fmt.Sprintf("publication %q does not exist and cannot be created", m.Names.Publication()),
				Remedy: "run as the owner of the table: " + command,
				Err:    err,
			}
		}

		m.Log.Info("publication created", "publication", m.Names.Publication(), "table", m.Outbox.Table.String())
		status, err = m.Status(ctx, sql)
		if err != nil {
			return err
		}
	}
	return m.CheckPublication(ctx, sql, status, info)
}

// CheckPublication returns an error unless inserts into the table reach the stream with all
// required columns. After an error, the caller must not confirm the LSN of a keepalive: it could
// lie past rows that the publication omitted.
func (m *Manager) CheckPublication(ctx context.Context, conn *pgx.Conn, status Status, info table.Info) error {
	if err := cmp.Or(m.Outbox.CheckChild(status.child), m.checkShardPublication(ctx, conn, status, info)); err != nil {
		return err
	}

	if reason, remedy := m.publicationProblem(status, info); reason != "" {
		return &postgres.ModeError{Cause: postgres.CausePublication, Reason: reason, Remedy: remedy}
	}
	return m.checkAllTables(status, info)
}

// publicationProblem returns why the publication omits rows or columns of the table, or "".
func (m *Manager) publicationProblem(status Status, info table.Info) (reason, remedy string) {
	name := m.Names.Publication()
	change := "ALTER PUBLICATION " + postgres.Ident(name)
	omitted := fmt.Sprintf("publication %q does not publish table %s", name, m.Outbox.Table)
	alter := m.Alteration(status, info.Version)
	missed := ""
	if status.Slot {
		missed = "rows committed meanwhile are in the table but not in the stream"
	}

	switch {
	case status.TableOID != info.TableOID:
		const restart = "if walrelay has exited, start it again" // a relay that polls meanwhile streams again by itself
		reason = fmt.Sprintf("table %s was dropped or replaced by another table", m.Outbox.Table)
		if status.Member {
			return reason, "none: the publication includes the new table; " + restart
		}
		return reason, alter.ShowTables(change+" SET TABLE "+m.Outbox.Table.SQL()) +
			strings.TrimSuffix("(use ADD TABLE if the publication has other tables to keep); "+restart+"; "+missed, "; ")
	case !status.Publication:
		if status.Slot { // before PostgreSQL 18, decoding fails at any change from the time without a publication
			missed += "; then run " + m.Outbox.Command("doctor") + ", which checks whether the slot can still be decoded"
		}
		return fmt.Sprintf("publication %q does not exist", name), alter.ShowDefinition(m.createPublicationSQL(info)) + missed
	case len(status.otherOutboxes) > 0:
		return omitted + ": it belongs to " + table.FormatNames(status.otherOutboxes), NamesAdvice(m.Outbox.Table)
	case !status.Inserts:
		return fmt.Sprintf("publication %q does not publish inserts", name), alter.ShowDefinition(change+" SET (publish = 'insert')") + missed
	case !status.Member && !status.ViaRoot && info.Kind == "p":
		return omitted, alter.ShowDefinition(change+" SET (publish_via_partition_root = true)") +
			"and, unless it already lists the table, run" + alter.ShowTables(m.AddTableSQL()) + missed
	case !status.Member:
		return omitted, alter.ShowTables(m.AddTableSQL()) + missed
	case len(status.MissingColumns) > 0:
		return fmt.Sprintf("publication %q omits columns of table %s: %s", name, m.Outbox.Table, strings.Join(status.MissingColumns, ", ")),
			alter.ShowTables(m.WholeTableSQL(status.RowFilter)...) + "streaming a GENERATED column requires PostgreSQL 18 and publish_generated_columns = stored"
	}
	return "", ""
}

// checkAllTables refuses a publication that could lose events unnoticed. From PostgreSQL 19, an EXCEPT
// clause that is added and removed between two checks leaves no trace in the catalog, so only the
// reconciliation scan finds the omitted rows, and only if they are pending in the table.
func (m *Manager) checkAllTables(status Status, info table.Info) error {
	why := "RELAY_AFTER_PUBLISH is keep"
	switch {
	case !status.allTables || info.Version < 190000 || m.shows() == state.ShowsAll:
		return nil
	case m.shows() == state.ShowsSome:
		why = "the application deletes rows before they are published"
	}

	return &postgres.ModeError{
		Cause: postgres.CausePublication,
		Reason: fmt.Sprintf("publication %q is FOR ALL TABLES and %s: from PostgreSQL 19, a temporary EXCEPT clause would lose events without a trace",
			m.Names.Publication(), why),
		Remedy: "if other consumers read this publication, give them their own first; then run" +
			postgres.ShowSQL("BEGIN; DROP PUBLICATION %s; %s; COMMIT", pgx.Identifier{m.Names.Publication()}.Sanitize(), m.createPublicationSQL(info)),
	}
}

// AddTableSQL returns the statement that adds the outbox to the publication. Show it with Alteration.ShowTables.
func (m *Manager) AddTableSQL() string {
	return "ALTER PUBLICATION " + postgres.Ident(m.Names.Publication()) + " ADD TABLE " + m.Outbox.Table.SQL()
}

// WholeTableSQL returns statements for Alteration.ShowTables that remove the column list, and set a row filter unless
// that is empty. SET TABLE would also remove the publication's other tables.
func (m *Manager) WholeTableSQL(filter string) []string {
	if filter != "" {
		filter = " WHERE (" + filter + ")" // PostgreSQL prints a column or a function call without the parentheses
	}
	return []string{"ALTER PUBLICATION " + postgres.Ident(m.Names.Publication()) + " DROP TABLE " + m.Outbox.Table.SQL(), m.AddTableSQL() + filter}
}

const publicationOptions = "publish = 'insert', publish_via_partition_root = true"

func (m *Manager) createPublicationSQL(info table.Info) string {
	return fmt.Sprintf("CREATE PUBLICATION %s FOR TABLE %s WITH (%s)",
		pgx.Identifier{m.Names.Publication()}.Sanitize(), m.memberSQL(info), publicationOptions)
}
