// Package discovery turns OUTBOX_TABLES into pipelines: it finds the matching tables, names their
// slots and publications, applies the slot budget, and cleans up after dropped tables. It stores
// nothing, so replicas and commands reach the same result from the system catalogs.
package discovery

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/app/config"
	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/slot"
	"walrelay/internal/store/state"
	"walrelay/internal/store/table"
	"walrelay/migrations"
	"walrelay/outbox"
	"walrelay/relay"
)

// Table is a table that matches OUTBOX_TABLES.
type Table struct {
	Name              outbox.Table
	OID               uint32 // 0 if only its schema exists
	Slot, Publication string
	Prepared          bool // the role can read the table and walrelay_state
	Migrating         bool // walrelay migrate up has not finished
	DeletesRows       bool // the application deletes unpublished rows, which polling would miss

	hasSlot     bool
	manyDeletes bool // in the statistics, which do not show who deleted the rows
}

// Catalog is the result of one scan. It is immutable.
type Catalog struct {
	template    config.Pipeline
	server      string // its start time, which identifies it under any address
	database    string
	databaseOID uint32
	maxSlots    int
	slots       []slot.Slot // of the whole server
	tables      []Table     // oldest first
	unmatched   []string    // patterns without a table
	leftovers   []leftover
}

// Scanner finds the tables of one template. It is not safe for concurrent use.
type Scanner struct {
	template     config.Pipeline
	patterns     []pattern
	publications map[string]uint32 // the table that each publication served in earlier scans
	deleters     map[uint32]bool   // what each table's slot record showed when it was last read
}

// NewScanner returns a scanner for a validated pipeline with OUTBOX_TABLES.
func NewScanner(template config.Pipeline) *Scanner {
	s := &Scanner{template: template, publications: map[string]uint32{}, deleters: map[uint32]bool{}}
	for _, text := range template.Config.Pipelines.Tables {
		s.patterns = append(s.patterns, newPattern(text))
	}
	return s
}

// Scan reads the catalogs. It changes nothing and does not lock the outbox tables.
func (s *Scanner) Scan(ctx context.Context, conn *pgx.Conn) (*Catalog, error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()
	c := &Catalog{template: s.template}
	err := conn.QueryRow(ctx, `/* walrelay:discover-server */
SELECT pg_postmaster_start_time()::text, datname::text, oid, least(current_setting('max_replication_slots')::int, current_setting('max_wal_senders')::int)
FROM pg_database WHERE datname = current_database()`).Scan(&c.server, &c.database, &c.databaseOID, &c.maxSlots)
	if err == nil {
		c.slots, err = slot.List(ctx, conn)
	}
	if err == nil {
		err = s.readTables(ctx, conn, c)
	}
	if err == nil {
		err = s.assignNames(ctx, conn, c)
	}
	if err != nil {
		return nil, fmt.Errorf("find the tables of OUTBOX_TABLES: %w", err)
	}
	c.tables = slices.DeleteFunc(c.tables, func(t Table) bool { return slices.Contains(s.template.Except, t.Name) })
	s.readSlotRecords(ctx, conn, c)
	return c, nil
}

// tablesSQL lists the matching tables, and the matching schemas that lack a table with a fixed name.
//
// The last column is true if the statistics show far more deleted rows than marked or dead-lettered
// ones. A cleanup job after a statistics reset looks similar, but it also deletes more rows than
// were inserted. Unless the relay marks rows ($5), the table must also be empty, because the
// statistics count the DELETE that walrelay doctor rolls back.
const tablesSQL = `/* walrelay:discover */
SELECT DISTINCT coalesce(c.oid, 0), n.nspname::text, coalesce(c.relname::text, p.fixed),
       coalesce(has_schema_privilege(n.oid, 'USAGE') AND has_any_column_privilege(c.oid, 'SELECT') AND has_table_privilege(s.oid, 'SELECT'), false),
       (SELECT coalesce(sum(pg_stat_get_tuples_deleted(part)) BETWEEN
                 2 * (sum(pg_stat_get_tuples_updated(part)) + coalesce(pg_stat_get_tuples_inserted(d.oid), 0)) + 1 AND sum(pg_stat_get_tuples_inserted(part)), false)
               AND ($5 OR coalesce(sum(pg_stat_get_live_tuples(part)), 0) = 0)
        FROM unnest(c.oid || ARRAY(SELECT inhrelid FROM pg_inherits WHERE inhparent = c.oid)) part)
FROM unnest($1::text[], $2::text[], $3::text[]) p (schemas, tables, fixed)
JOIN pg_namespace n ON n.nspname LIKE p.schemas AND n.nspname NOT LIKE 'pg\_%' AND n.nspname <> 'information_schema'
LEFT JOIN pg_class c ON c.relnamespace = n.oid AND c.relname LIKE p.tables AND c.relkind IN ('r', 'p') AND NOT c.relispartition
                    AND (p.fixed <> '' OR c.relname NOT LIKE 'walrelay\_%' AND c.relname NOT LIKE '%\_dead\_letter')
LEFT JOIN pg_class s ON s.relnamespace = n.oid AND s.relname = $4
LEFT JOIN pg_class d ON d.relnamespace = n.oid AND d.relname = (c.relname || '_dead_letter')::name
WHERE c.oid IS NOT NULL OR p.fixed <> '' ORDER BY 1, 2, 3`

func (s *Scanner) readTables(ctx context.Context, conn *pgx.Conn, c *Catalog) (err error) {
	like := strings.NewReplacer(`\`, `\\`, "%", `\%`, "_", `\_`, "*", "%")
	var schemas, tables, fixed, found []string
	for _, p := range s.patterns {
		schemas, tables, fixed = append(schemas, like.Replace(p.glob.Schema)), append(tables, like.Replace(p.glob.Name)), append(fixed, p.fixedName())
	}
	marks := s.template.Config.Relay.AfterPublish == checkpoint.Mark
	rows, _ := conn.Query(ctx, tablesSQL, schemas, tables, fixed, table.StateTableName, marks)
	c.tables, err = pgx.CollectRows(rows, func(row pgx.CollectableRow) (t Table, err error) {
		err = row.Scan(&t.OID, &t.Name.Schema, &t.Name.Name, &t.Prepared, &t.manyDeletes)
		t.DeletesRows = t.manyDeletes && marks
		found = append(found, t.Name.Schema)
		return t, err
	})
	if err != nil {
		return err
	}
	for _, p := range s.patterns {
		if !slices.ContainsFunc(c.tables, func(t Table) bool { return t.OID != 0 && p.tables.MatchString(t.Name.String()) }) {
			c.unmatched = append(c.unmatched, p.glob.String())
		}
	}
	migrating, err := migrations.Running(ctx, conn, found)
	for i, t := range c.tables {
		c.tables[i].Migrating = slices.Contains(migrating, t.Name.Schema)
	}
	return err
}

// readSlotRecords finds the tables without a slot whose stream once saw the application delete
// rows, or whose rows were deleted before any relay ran. A record changes only while there is a
// slot, so it is read once after the slot is gone.
func (s *Scanner) readSlotRecords(ctx context.Context, conn *pgx.Conn, c *Catalog) {
	known := make(map[uint32]bool)
	for i, t := range c.tables {
		if t.hasSlot || !t.Prepared || s.template.Config.Relay.Mode != relay.Auto {
			continue
		}
		deletes, cached := s.deleters[t.OID]
		if !cached {
			stored := state.For(&table.Outbox{Table: t.Name})
			record, _, err := stored.ReadSlot(ctx, conn)
			if err == nil && t.manyDeletes {
				deletes, err = stored.NeverLed(ctx, conn, t.OID)
			}
			if err != nil {
				continue // a locked or dropped schema must not fail the others; the next scan retries
			}
			deletes = deletes || record.DeletedAt != 0
		}
		known[t.OID], c.tables[i].DeletesRows = deletes, deletes || t.DeletesRows
	}
	s.deleters = known
}
