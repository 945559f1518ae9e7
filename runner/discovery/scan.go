// Package discovery turns OUTBOX_TABLES into pipelines: it finds the matching tables, names their
// slots and publications, applies the slot and connection budgets, and cleans up after dropped tables.
// Its only record is a comment on each publication, so replicas and commands reach the same result.
// Users may not rely on this package.
package discovery

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/config"
	"walrelay/migrations"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// Table is a table that matches OUTBOX_TABLES.
type Table struct {
	Name              outbox.Table
	OID               uint32 // 0 if only its schema exists
	Slot, Publication string
	Prepared          bool // the role can read the table and walrelay_state
	Migrating         bool // walrelay migrate up has not finished

	hasSlot    bool
	inherits   bool // it was added to the publication of a dropped table, whose events the slot may hold
	record     state.SlotRecord
	unreadable bool // reading record failed
}

// deletesRows reports whether a stream saw the application delete unpublished rows, which polling would miss.
func (t Table) deletesRows() bool { return t.record.DeletedAt != 0 }

// replacesDropped reports whether the table's own state confirms that it has never used the slot.
func (t Table) replacesDropped() bool { return t.inherits && t.Prepared && !t.unreadable }

// Catalog is the result of one scan. It is immutable.
type Catalog struct {
	template config.Pipeline
	patterns []pattern
	server   string // its start time, which identifies it under any address
	database string
	location location

	maxSlots int
	budget   resources

	slots        []slot.Slot // of the whole server
	publications []publication
	byName       map[string]publication   // a missing publication has no name
	byTable      map[uint32][]publication // those that list a table, or have it as their owner
	owners       map[string]owner         // by publication, which may have been dropped
	exists       map[uint32]bool          // for the tables in owners
	tables       []Table                  // oldest first
	unmatched    []string                 // patterns without a table
	leftovers    []leftover
}

// Scanner finds the tables of one template. It is not safe for concurrent use.
type Scanner struct {
	template config.Pipeline
	patterns []pattern
	owners   map[string]owner            // see Catalog.currentOwners
	records  map[uint32]state.SlotRecord // of the tables that had no slot in the last scan
}

// NewScanner returns a scanner for a validated pipeline with OUTBOX_TABLES.
func NewScanner(template config.Pipeline) *Scanner {
	s := &Scanner{template: template}
	for _, text := range template.Config.Pipelines.Tables {
		s.patterns = append(s.patterns, newPattern(text))
	}
	return s
}

// Scan reads the catalogs. It changes nothing and does not lock the outbox tables.
func (s *Scanner) Scan(ctx context.Context, conn *pgx.Conn) (*Catalog, error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	c := &Catalog{template: s.template, patterns: s.patterns}
	// With one snapshot, a table that is being created or renamed cannot appear to be dropped.
	err := pgx.BeginTxFunc(ctx, conn, pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly}, func(pgx.Tx) error {
		return s.readCatalogs(ctx, conn, c)
	})
	if err != nil {
		return nil, fmt.Errorf("find the tables of OUTBOX_TABLES: %w", err)
	}

	s.readSlotRecords(ctx, conn, c)
	c.assignNames()
	c.leftovers = c.findLeftovers()
	c.tables = slices.DeleteFunc(c.tables, func(t Table) bool { return slices.Contains(s.template.Except, t.Name) })
	s.owners = c.currentOwners()
	return c, nil
}

func (s *Scanner) readCatalogs(ctx context.Context, conn *pgx.Conn, c *Catalog) error {
	err := conn.QueryRow(ctx, `/* walrelay:discover-server */
SELECT pg_postmaster_start_time()::text, datname::text, system_identifier, oid,
       least(current_setting('max_replication_slots')::int, current_setting('max_wal_senders')::int), `+connectionBudgetSQL+`, `+lockBudgetSQL+`
FROM pg_database d, pg_control_system() WHERE datname = current_database()`).
		Scan(&c.server, &c.database, &c.location.cluster, &c.location.database, &c.maxSlots, &c.budget.connections, &c.budget.locks)
	if err != nil {
		return err
	}

	c.slots, err = slot.List(ctx, conn)
	if err != nil {
		return err
	}

	if err := s.readTables(ctx, conn, c); err != nil {
		return err
	}

	return s.readOwners(ctx, conn, c)
}

// tablesSQL lists the matching tables, and the matching schemas that lack a table with a fixed name.
// pg_class has no index on the schema, so joining the two would take quadratic time.
const tablesSQL = `/* walrelay:discover */
WITH p (schemas, tables, fixed) AS (SELECT * FROM unnest($1::text[], $2::text[], $3::text[]))
SELECT DISTINCT t.oid, t.schema, t.name, coalesce(has_schema_privilege(t.namespace, 'USAGE') AND has_any_column_privilege(t.oid, 'SELECT')
         AND (SELECT has_table_privilege(s.oid, 'SELECT') FROM pg_class s WHERE s.relname = $4 AND s.relnamespace = t.namespace), false)
FROM (SELECT c.oid, c.relnamespace, (SELECT nspname::text FROM pg_namespace WHERE oid = c.relnamespace), c.relname::text, p.schemas
      FROM p JOIN pg_class c ON c.relname LIKE p.tables AND c.relkind IN ('r', 'p') AND NOT c.relispartition
                            AND (p.fixed <> '' OR c.relname NOT LIKE 'walrelay\_%' AND c.relname NOT LIKE '%\_dead\_letter')
      UNION ALL
      SELECT 0, n.oid, n.nspname::text, p.fixed, p.schemas FROM p JOIN pg_namespace n ON p.fixed <> '' AND n.nspname LIKE p.schemas
      WHERE (SELECT relkind IN ('r', 'p') AND NOT relispartition FROM pg_class WHERE relname = p.fixed::name AND relnamespace = n.oid) IS NOT TRUE
      OFFSET 0) t (oid, namespace, schema, name, pattern)
WHERE t.schema LIKE t.pattern AND t.schema NOT LIKE 'pg\_%' AND t.schema <> 'information_schema' ORDER BY 1, 2, 3`

func (s *Scanner) readTables(ctx context.Context, conn *pgx.Conn, c *Catalog) (err error) {
	like := strings.NewReplacer(`\`, `\\`, "%", `\%`, "_", `\_`, "*", "%")
	var schemas, tables, fixed, found []string
	for _, p := range s.patterns {
		schemas = append(schemas, like.Replace(p.glob.Schema))
		tables = append(tables, like.Replace(p.glob.Name))
		fixed = append(fixed, p.fixedName())
	}

	rows, _ := conn.Query(ctx, tablesSQL, schemas, tables, fixed, table.StateTableName)
	c.tables, err = pgx.CollectRows(rows, func(row pgx.CollectableRow) (t Table, err error) {
		err = row.Scan(&t.OID, &t.Name.Schema, &t.Name.Name, &t.Prepared)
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

// recordsPerBatch bounds the table locks that a scan holds at once, and the queries that must run alone after one has failed.
const recordsPerBatch = 32

// readSlotRecords reads the slot record of each table, except those that stream from the slot of their
// recorded publication. A record changes only while there is a slot, so it is otherwise read once.
func (s *Scanner) readSlotRecords(ctx context.Context, conn *pgx.Conn, c *Catalog) {
	known := make(map[uint32]state.SlotRecord)
	var reads []func()
	var b *postgres.Batch
	for i, t := range c.tables {
		name := c.findPublication(t, nil)
		_, hasSlot := c.slotOf(name)
		if !t.Prepared || hasSlot && c.owners[name].oid == t.OID {
			continue
		}

		if record, cached := s.records[t.OID]; cached && !hasSlot {
			c.tables[i].record = record
			known[t.OID] = record
			continue
		}

		if len(reads)%recordsPerBatch == 0 {
			b = &postgres.Batch{Conn: conn, Combine: true}
		}

		read := state.SlotOf(&table.Outbox{Table: t.Name}).Queue(ctx, b)
		reads = append(reads, func() {
			record, _, err := read()
			c.tables[i].record = record
			c.tables[i].unreadable = err != nil // a locked or dropped schema must not fail the others
			if err == nil && !hasSlot {         // otherwise the next scan reads it again
				known[t.OID] = record
			}
		})
	}

	for _, read := range reads {
		read()
	}
	s.records = known
}
