package slot

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// Status is the state of the table, publication and slot, read with one query.
type Status struct {
	At             time.Time     // when the query was sent
	TableOID       uint32        // 0 if the table does not exist
	DeadLetterOID  uint32        // likewise
	Current        pglogrepl.LSN // the server's WAL write position; 0 without a slot and logical decoding
	Publication    bool          // the publication exists
	Inserts        bool          // the publication includes inserts
	Version        state.PublicationVersion
	ViaRoot        bool
	allTables      bool     // the publication is FOR ALL TABLES
	Member         bool     // the publication includes the table
	RowFilter      string   // SQL expression; the relay ignores rows that do not match
	MissingColumns []string // required columns that are generated or omitted by a column list
	Slot           bool     // the slot exists
	Plugin         string
	TwoPhase       bool // the slot decodes prepared transactions
	slotDatabase   string
	ActivePID      int32 // 0 if the slot is inactive
	ConfirmedFlush pglogrepl.LSN
	Restart        pglogrepl.LSN  // 0 if the slot is invalidated
	WALStatus      string         // reserved, extended, unreserved, lost
	SafeWALSize    int64          // bytes until the slot is invalidated; -1 if unlimited
	keepSize       int64          // max_slot_wal_keep_size in bytes; negative if unlimited
	invalidation   string         // why the slot was invalidated; PostgreSQL 17 and later
	Standbys       string         // synchronous_standby_names
	otherOutboxes  []outbox.Table // outboxes that the publication includes instead of the table

	// RecentlyPublished is set if a catalog row that publishes the table is newer than the slot's
	// catalog_xmin. That can be much older than the slot's position, or even its creation.
	RecentlyPublished bool

	// AwaitsStandbys is set if PostgreSQL sends a transaction from the slot only once certain standbys have it.
	AwaitsStandbys bool

	// UnloggedPartitions holds the quoted names of the partitions whose rows never reach the WAL.
	UnloggedPartitions []string

	child string // see table.ChildSQL
}

// Lost reports whether PostgreSQL has invalidated the slot.
func (s Status) Lost() bool { return s.WALStatus == "lost" || s.invalidation != "" }

// Unfinished reports whether the creation of the slot still waits for running write transactions. That continues if its creator is killed.
func (s Status) Unfinished() bool { return s.Plugin != "" && s.ConfirmedFlush == 0 && !s.Lost() }

// Usable reports whether the slot exists in this database and can be streamed from.
func (s Status) Usable(info table.Info) bool {
	return s.Slot && s.Plugin == "pgoutput" && s.slotDatabase == info.Database && !s.Lost() && !s.TwoPhase
}

// Publishes reports whether inserts into the table reach the stream.
func (s Status) Publishes() bool { return s.Publication && s.Member && s.Inserts }

// Omits reports whether the stream may lack inserts into the table or one of its children.
func (s Status) Omits() bool { return !s.Publishes() || s.child != "" }

// Lag returns the bytes of WAL between position and current, or 0 if position is unknown.
func Lag(current, position pglogrepl.LSN) uint64 {
	if position == 0 || position > current {
		return 0
	}
	return uint64(current - position)
}

// statusSQL reads a Status. It finds the catalog rows that add the table or its schema to the
// publication through pg_depend, because PostgreSQL 14 has no pg_publication_namespace.
//
// The TOAST table's OID serves as the version of a table's storage: SET UNLOGGED changes it, but
// TRUNCATE and VACUUM FULL change only the filenode.
var statusSQL = `/* walrelay:watch */
SELECT coalesce(t.oid, 0), CASE WHEN s.slot_name IS NOT NULL OR ` + postgres.DecodesSQL + ` THEN ` + currentLSNSQL + ` ELSE '0/0' END,
       p.oid IS NOT NULL, coalesce(p.pubinsert, false), coalesce(p.pubviaroot, false), coalesce(p.puballtables, false),
       pt.pubname IS NOT NULL, coalesce(to_jsonb(pt)->>'rowfilter', ''),
       coalesce((SELECT array_agg(a.attname::text ORDER BY a.attnum) FROM pg_attribute a WHERE a.attrelid = t.oid AND a.attname = ANY($6)
                 AND NOT a.attisdropped AND (to_jsonb(pt) ? 'attnames' AND NOT to_jsonb(pt)->'attnames' ? a.attname::text
                 OR a.attgenerated <> '' AND current_setting('server_version_num')::int < 180000)), '{}'),
       s.slot_name IS NOT NULL, coalesce(s.plugin::text, ''), coalesce(s.two_phase, false), coalesce(s.database::text, ''), coalesce(s.active_pid, 0),
       coalesce(s.confirmed_flush_lsn, '0/0'), coalesce(s.restart_lsn, '0/0'), coalesce(s.wal_status, ''), coalesce(s.safe_wal_size, -1),
       pg_size_bytes(current_setting('max_slot_wal_keep_size')),
       coalesce(to_jsonb(s)->>'invalidation_reason', ''), current_setting('synchronous_standby_names'), clock_timestamp(),
       json_build_object('name', p.pubname, 'oid', p.oid::text, 'xmin', p.xmin::text, 'members', m.oids,
                         'options', hashtextextended(p::text, 0)::text,
                         'scope', hashtextextended(concat(m.targets, to_jsonb(pt)->>'rowfilter'), 0)::text,
                         'storage', indirect.storage,
                         'replaces', (SELECT substring(c.description FROM '^` + replacesComment + `(.*)') FROM pg_description c
                                      WHERE c.objoid = p.oid AND c.classoid = 'pg_publication'::regclass AND c.xmin = p.xmin AND p.xmin = ALL (m.xmins)),
                         'sequences', (SELECT t.oid || ':' || string_agg(q.relfilenode::text, ',' ORDER BY q.oid)
                                       FROM pg_depend d JOIN pg_class q ON q.oid = d.objid AND q.relkind = 'S'
                                       WHERE d.classid = 'pg_class'::regclass AND d.refclassid = d.classid AND d.refobjid = t.oid
                                         AND indirect.storage IS NOT NULL AND current_setting('server_version_num')::int >= 190000),
                         'types', (SELECT hashtextextended(string_agg(concat(a.atttypid, ':', a.atttypmod), ' ' ORDER BY a.attnum), 0)::text
                                   FROM pg_attribute a WHERE a.attrelid = t.oid AND indirect.storage IS NOT NULL)),
       EXISTS (SELECT FROM unnest(m.xmins || p.xmin) x WHERE age(x) BETWEEN 0 AND age(s.catalog_xmin) AND s.catalog_xmin IS NOT NULL),
       indirect.unlogged, ` + table.ChildSQL("t.oid") + `,
       concat(CASE WHEN to_jsonb(s)->>'failover' = 'true' THEN current_setting('synchronized_standby_slots', true) END,
              current_setting('pg_failover_slots.standby_slot_names', true)) <> '',
       coalesce(to_regclass($7)::oid, 0)
FROM (SELECT to_regclass($1)::oid AS oid) t
LEFT JOIN pg_publication p ON p.pubname = $2
LEFT JOIN pg_publication_tables pt ON pt.pubname = p.pubname AND pt.schemaname = $3 AND pt.tablename = $4
CROSS JOIN LATERAL (
  SELECT string_agg(d.objid::text, ' ' ORDER BY d.refobjid) AS oids, array_agg(d.xmin) AS xmins,
         string_agg(concat(d.refobjid, to_jsonb(r)->>'prattrs'), ' ' ORDER BY d.refobjid) AS targets
  FROM pg_depend member JOIN pg_depend d USING (classid, objid) LEFT JOIN pg_publication_rel r ON r.oid = d.objid
  WHERE member.refclassid = 'pg_publication'::regclass AND member.refobjid = p.oid AND d.refobjsubid = 0
    AND d.refobjid IN (t.oid, (SELECT relnamespace FROM pg_class WHERE oid = t.oid))) m
CROSS JOIN LATERAL (
  WITH RECURSIVE tree (oid) AS (SELECT t.oid UNION ALL SELECT i.inhrelid FROM pg_inherits i JOIN tree ON i.inhparent = tree.oid)
  SELECT string_agg(concat(c.oid, ':', coalesce(nullif(c.reltoastrelid, 0), c.relfilenode), (
           SELECT '/' || d.xmin::text FROM pg_depend d WHERE c.oid = t.oid AND NOT p.puballtables
             AND d.classid = 'pg_class'::regclass AND d.objid = c.oid AND d.refclassid = 'pg_namespace'::regclass LIMIT 1)), ' ' ORDER BY c.oid) AS storage,
         array_agg(format('%s.%I', c.relnamespace::regnamespace, c.relname) ORDER BY c.oid)
           FILTER (WHERE c.relispartition AND c.relkind = 'r' AND c.relpersistence = 'u') AS unlogged
  FROM pg_class c WHERE c.oid = ANY (ARRAY(SELECT oid FROM tree))
    AND NOT EXISTS (SELECT FROM pg_publication_rel r WHERE r.prrelid = c.oid AND r.prpubid = p.oid)) indirect
LEFT JOIN pg_replication_slots s ON s.slot_name = $5`

// Status queries the current status.
func (m *Manager) Status(ctx context.Context, conn *pgx.Conn) (Status, error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	sent := time.Now()
	status := Status{At: sent}
	var clock time.Time
	err := postgres.Query(ctx, conn, statusSQL, m.Outbox.Table.SQL(), m.Names.Publication(),
		m.Outbox.Table.Schema, m.Outbox.Table.Name, m.Names.Slot(), m.columnNames(), m.Outbox.Table.DeadLetters().SQL()).
		Scan(&status.TableOID, &status.Current, &status.Publication, &status.Inserts, &status.ViaRoot, &status.allTables,
			&status.Member, &status.RowFilter, &status.MissingColumns,
			&status.Slot, &status.Plugin, &status.TwoPhase, &status.slotDatabase, &status.ActivePID, &status.ConfirmedFlush,
			&status.Restart, &status.WALStatus, &status.SafeWALSize, &status.keepSize,
			&status.invalidation, &status.Standbys, &clock, &status.Version, &status.RecentlyPublished,
			&status.UnloggedPartitions, &status.child, &status.AwaitsStandbys, &status.DeadLetterOID)
	if err != nil {
		return status, fmt.Errorf("read the status of the slot and publication: %w", err)
	}
	if m.OnClock != nil {
		m.OnClock(sent, clock, time.Now())
	}
	if status.Publication && !status.Member && status.TableOID != 0 {
		status.otherOutboxes, err = OtherOutboxes(ctx, conn, m.Names.Publication(), m.Outbox.Table)
	}

	return status, err
}

// Find resolves the slot name again and returns the status. Another database may have taken the
// default name, or another relay of this outbox may have created the slot with a database suffix.
func (m *Manager) Find(ctx context.Context, conn *pgx.Conn) (Status, error) {
	if err := m.Names.ResolveSlot(ctx, conn); err != nil {
		return Status{}, err
	}

	status, err := m.Status(ctx, conn)
	if err != nil {
		return status, err
	}
	if !status.Slot || status.slotDatabase == conn.Config().Database {
		return status, nil
	}

	// The slot belongs to another database. Its relay may have created the slot between the two
	// queries above, which is likely if both start in one process.
	if err := m.Names.ResolveSlot(ctx, conn); err != nil {
		return Status{}, err
	}

	return m.Status(ctx, conn)
}

// columnNames returns the columns that the stream must include. For a JSON path such as a.b.c,
// every prefix is included, because a column name can contain dots.
func (m *Manager) columnNames() (all []string) {
	c := m.Outbox.Columns
	names := append([]string{c.ID, c.EventID, c.AggregateType, c.AggregateID, c.EventType, c.Payload,
		c.Headers, c.Topic, c.PartitionKey, c.CreatedAt, c.PublishedAt}, m.Outbox.ExtraColumns...)
	for _, name := range names {
		for i := range name {
			if name[i] == '.' {
				all = append(all, name[:i])
			}
		}
		all = append(all, name)
	}
	return all
}
