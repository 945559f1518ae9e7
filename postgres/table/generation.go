package table

import (
	"context"
	"fmt"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/postgres"
)

// IDGeneration detects restarts of the row ids in a table whose rows only an integer identifies. It
// is the zero value for all other tables.
//
// Restarting a sequence or truncating a table gives it a new filenode. Value is the filenode XOR
// the OID of the id's sequence, or of the table if there is no sequence. A relation's first
// filenode equals its OID, so Value is 0 until the first restart. An outbox that is newer than its
// dead-letter table was recreated, which counts as a restart: its Value is the filenode itself.
type IDGeneration struct {
	Value checkpoint.Generation
	SQL   string        // expression for the current value
	since pglogrepl.LSN // the slot's transactions from here on committed after the last restart
}

// At returns the generation of a streamed row with this commit LSN. If the ids have restarted since
// g was read, the result is outdated. That is safe, because a row with an outdated generation is
// matched by its transaction id instead.
func (g IDGeneration) At(commit pglogrepl.LSN) checkpoint.Generation {
	if commit < g.since {
		return checkpoint.UnknownGeneration
	}
	return g.Value
}

// IsCurrentSQL returns the SQL condition that the ids have not restarted since generation value.
func (g IDGeneration) IsCurrentSQL(value checkpoint.Generation) string {
	return fmt.Sprintf("%s = %d", g.SQL, value)
}

// ReadIDGeneration reads the current generation. slot may be empty if At is not needed.
//
// If the transaction that last restarted the ids is older than the slot's catalog_xmin, all rows in
// the slot are of this generation. Otherwise that is certain only for rows that commit after the
// current end of the WAL.
func (o *Outbox) ReadIDGeneration(ctx context.Context, conn *pgx.Conn, info Info, slot string) (g IDGeneration, err error) {
	if !info.Model.ReusableIDs() {
		return g, nil
	}

	err = postgres.Query(ctx, conn, `/* walrelay:id-generation */
		SELECT g.value, CASE WHEN c.relfilenode = 0 THEN '0' ELSE format('(select pg_relation_filenode(%1$s::oid)::bigint # %2$s)', c.oid, b.base) END,
		       CASE WHEN g.value <> 0 AND age(c.xmin) BETWEEN 0 AND (SELECT age(catalog_xmin) FROM pg_replication_slots WHERE slot_name = $3)
		            THEN pg_current_wal_insert_lsn() ELSE '0/0' END
		FROM pg_class c,
		     LATERAL (SELECT CASE WHEN to_regclass($1)::oid > to_regclass($4)::oid THEN 0 ELSE c.oid::bigint END) b (base),
		     LATERAL (SELECT coalesce(nullif(c.relfilenode, 0)::bigint # b.base, 0)) g (value)
		WHERE c.oid = coalesce(pg_get_serial_sequence($1, $2), $1)::regclass`,
		o.Table.SQL(), o.Columns.ID, slot, o.Table.DeadLetters().SQL()).Scan((*uint32)(&g.Value), &g.SQL, &g.since)
	if err != nil {
		return g, fmt.Errorf("check whether the row ids of %s were restarted: %w", o.Table, err)
	}

	return g, nil
}
