package table

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/settle"
)

// The relay marks or deletes every pending row that has the keys of a published one. If two rows shared them, the second
// could be settled without being published. The checks in this file apply unless the catalog rules that out.

// defaultCallSQL is a regular expression for the stored form of a default that calls a function, and only converts the result to the column's
// type (funcformat 2 is an implicit cast). The function's OID follows it. pg_get_expr would wait for a lock on the table.
const defaultCallSQL = `'^(?:[{](?:FUNCEXPR[^{]* :funcformat 2|COERCEVIAIO|RELABELTYPE|COERCETODOMAIN) [^{]*)*[{]FUNCEXPR :funcid '`

// uniqueKeysSQL selects, for the table t, the reasons why the row id $3 is unique, alone or with the event id $4 or the
// creation time $8. Its arrays have that second column or an empty name, and the index or 0 for a sequence.
// A sequence counts if it does not cycle.
const uniqueKeysSQL = `SELECT coalesce(array_agg(coalesce(nullif(other, $3), '')), '{}'), coalesce(array_agg(index), '{}') FROM (
  SELECT a.attname::text, 0::oid FROM pg_attribute a LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
  WHERE a.attrelid = t.oid AND a.attname IN ($3, $4)
    AND (a.attidentity <> '' OR d.adbin::text ~ (` + defaultCallSQL + ` || 'pg_catalog.nextval'::regproc::oid || ' '))
    AND NOT EXISTS (SELECT FROM pg_sequence WHERE seqcycle AND seqrelid = ANY (ARRAY(
      SELECT refobjid FROM pg_depend WHERE classid = 'pg_attrdef'::regclass AND objid = d.oid
      UNION ALL SELECT objid FROM pg_depend WHERE refclassid = 'pg_class'::regclass AND refobjid = t.oid AND refobjsubid = a.attnum)))
  UNION ALL
  SELECT max(a.attname::text) FILTER (WHERE a.attname <> $3), i.indexrelid
  FROM pg_index i, unnest((i.indkey::int2[])[0:i.indnkeyatts - 1]) k (attnum) LEFT JOIN pg_attribute a ON a.attrelid = t.oid AND a.attnum = k.attnum
  WHERE i.indrelid = t.oid AND i.indisunique AND i.indisvalid AND i.indpred IS NULL AND (t.relkind = 'p' OR NOT t.relhassubclass)
  GROUP BY i.indexrelid HAVING bool_and(a.attname IN ($3, $4) IS TRUE) OR bool_and(a.attname IN ($3, $8) IS TRUE)
  ORDER BY 2) k (other, index)`

// uniqueKeys is the result of uniqueKeysSQL.
type uniqueKeys struct {
	others  []string
	indexes []uint32

	// perPartition is true if a key is a uuid that is as unique as an index on a partitioned table can make it.
	perPartition bool
}

// partitionedUUIDsSQL selects the columns among $2 that have a unique index together with only the partition keys of table $1,
// and whether the default generates a uuid. Only a volatile function in C counts: any other could return a constant.
const partitionedUUIDsSQL = `/* walrelay:partitioned-uuids */
WITH RECURSIVE tree (oid) AS (SELECT $1::oid UNION ALL SELECT inhrelid FROM tree JOIN pg_inherits ON inhparent = tree.oid),
keys AS (SELECT k.attname FROM tree JOIN pg_partitioned_table p ON p.partrelid = tree.oid
         JOIN pg_attribute k ON k.attrelid = tree.oid AND k.attnum = ANY (p.partattrs::int2[]))
SELECT a.attname::text, EXISTS (
  SELECT FROM pg_attrdef d JOIN pg_proc f ON f.oid = substring(d.adbin::text FROM ` + defaultCallSQL + ` || '([0-9]+) ')::oid
  JOIN pg_language l ON l.oid = f.prolang AND l.lanname IN ('internal', 'c')
  WHERE d.adrelid = a.attrelid AND d.adnum = a.attnum AND f.provolatile = 'v' AND f.prorettype = 'uuid'::regtype)
FROM pg_attribute a JOIN pg_index i ON i.indrelid = a.attrelid AND i.indisunique AND i.indisvalid AND i.indpred IS NULL
WHERE a.attrelid = $1::oid AND a.attname = ANY ($2::text[]) AND a.attnum = ANY ((i.indkey::int2[])[0:i.indnkeyatts - 1])
  AND (i.indkey::int2[])[0:i.indnkeyatts - 1] <@ ARRAY(
    SELECT attnum FROM pg_attribute WHERE attrelid = a.attrelid AND (attnum = a.attnum OR attname IN (SELECT attname FROM keys)))`

// readPartitionedUUIDs completes info.unique for a partitioned table, whose unique indexes must include the partition key.
// Such a uuid needs no warning. It can still repeat, even if it has a default, because the application may supply it.
func (o *Outbox) readPartitionedUUIDs(ctx context.Context, conn *pgx.Conn, info *Info) error {
	if info.Kind != "p" || info.HasUniqueKeys() {
		return nil
	}

	var column string
	var generated bool
	keys := info.Model.Keys
	rows := postgres.Prepared(ctx, conn, partitionedUUIDsSQL, info.TableOID, []string{keys.ID.Name, keys.SecondaryKey.Name})
	err := rows.ForEach([]any{&column, &generated}, func() error {
		if generated || info.Column(column).TypeOID == pgtype.UUIDOID {
			info.unique.perPartition = true
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("read the unique indexes of %s: %w", o.Table, err)
	}

	return nil
}

// uniqueBy returns the index that makes the keys of a row unique, or 0 if a sequence does.
func (info Info) uniqueBy() (index uint32, unique bool) {
	at := slices.IndexFunc(info.unique.others, func(other string) bool { return other == "" || other == info.Model.Keys.SecondaryKey.Name })
	if at < 0 {
		return 0, false
	}
	return info.unique.indexes[at], true
}

// HasUniqueKeys reports whether an index or a sequence keeps two rows from having the same Model.Keys.
func (info Info) HasUniqueKeys() bool {
	_, unique := info.uniqueBy()
	return unique
}

// hasUniqueID is HasUniqueKeys for the row id alone.
func (info Info) hasUniqueID() bool { return slices.Contains(info.unique.others, "") }

// StillUniqueSQL returns the SQL condition that the index on which HasUniqueKeys relies still exists, or "" if there is none.
func (info Info) StillUniqueSQL() string {
	if index, _ := info.uniqueBy(); index != 0 {
		return fmt.Sprintf("exists (select from pg_index where indexrelid = %d)", index)
	}
	return ""
}

// AdviseUniqueKeys returns a warning if the keys of two rows may well be equal, and the statement that makes them unique if they already are.
func (o *Outbox) AdviseUniqueKeys(info Info) (warning, statement string) {
	if info.HasUniqueKeys() || info.unique.perPartition || info.Model.Keys.ID.Name == "" {
		return "", ""
	}

	warning = fmt.Sprintf("no unique index or sequence keeps the row id %q of %s from repeating. If two pending rows have the same id, a polling relay halts",
		o.Columns.ID, o.Table)
	if info.Kind == "p" { // a unique index would have to include the partition key
		return warning, ""
	}
	return warning, IndexIDSQL(o.Table, info.Kind, postgres.Ident(o.Columns.ID))
}

// SharedIDError reports pending rows that the relay cannot tell apart, and how to give each row an id of its own.
type SharedIDError struct {
	Problem string
	Remedy  string
}

func (e *SharedIDError) Error() string { return e.Unwrap().Error() }

// Unwrap returns the error as a *postgres.FatalError, which halts a relay.
func (e *SharedIDError) Unwrap() error {
	return &postgres.FatalError{Reason: e.Problem, Remedy: e.Remedy}
}

func (o *Outbox) sharedIDError(info Info, id string) *SharedIDError {
	column := info.UnusedName("row_id")
	sql := AddIDSQL(o.Table, info.Kind, column) + "; "
	if info.HasColumn(o.Columns.CreatedAt) { // the new column numbers the rows in physical order, which polling would then follow
		sql += fmt.Sprintf("DO $walrelay$ DECLARE walrelay_row bigint; BEGIN FOR walrelay_row IN SELECT %[1]s FROM %[2]s WHERE %[3]s ORDER BY %[4]s, %[1]s "+
			"LOOP UPDATE %[2]s SET %[1]s = DEFAULT WHERE %[1]s = walrelay_row; END LOOP; END $walrelay$; ",
			column, o.Table.SQL(), info.Model.PendingSQL(""), postgres.Ident(o.Columns.CreatedAt))
	}

	setting := "OUTBOX_COLUMN_ID=" + column
	steps := o.recreateDeadLettersSteps(setting)
	if info.DeadLetterNameTaken {
		steps = "restart the relays with " + setting
	}

	return &SharedIDError{
		Problem: fmt.Sprintf("several pending rows of %s have the row id %q, so the relay cannot tell which of them it has published", o.Table, id),
		Remedy: "give each row its own id, which rewrites the table:" + postgres.ShowSQL("BEGIN; %sCOMMIT", sql) +
			"if the relay streams, let it catch up with its present settings; " + steps, // the rows in its slot lack the column
	}
}

// CheckRowsUnique returns a *SharedIDError if the keys of one of the rows match several pending rows, whether or not those are locked.
func (o *Outbox) CheckRowsUnique(ctx context.Context, conn *pgx.Conn, info Info, rows []checkpoint.Pending) error {
	ids, secondaries := settle.KeyStrings(slices.DeleteFunc(slices.Clone(rows), func(p checkpoint.Pending) bool { return !p.Row.IsComplete() }))
	return o.checkUnique(ctx, conn, info, "SELECT * FROM "+info.Model.Keys.Unnest("$1", "$2"), ids, secondaries)
}

// sampledRows is the size of the sample of CheckSampleUnique.
const sampledRows = 10_000

// CheckSampleUnique is CheckRowsUnique for some of the pending rows.
func (o *Outbox) CheckSampleUnique(ctx context.Context, conn *pgx.Conn, info Info) error {
	keys := info.Model.Keys
	return o.checkUnique(ctx, conn, info, fmt.Sprintf("SELECT %s, %s FROM %s WHERE %s LIMIT %d",
		postgres.Ident(keys.ID.Name), postgres.Ident(keys.SecondaryKey.Name), o.Table.SQL(), o.BacklogSQL(info), sampledRows))
}

// checkUnique looks up the keys that a query returns. CASE keeps the planner off the partial polling index, which
// would scan the backlog for each row.
func (o *Outbox) checkUnique(ctx context.Context, conn *pgx.Conn, info Info, keys string, args ...any) error {
	var id string
	err := postgres.Prepared(ctx, conn, fmt.Sprintf(`/* walrelay:shared-id */
SELECT w.id::text FROM (%s) w (id, event_id) WHERE EXISTS (SELECT FROM %s o WHERE %s AND CASE WHEN %s THEN true END OFFSET 1)%s LIMIT 1`,
		keys, o.Table.SQL(), info.Model.Keys.JoinSQL("o"), info.Model.PendingSQL("o"), o.GuardSQL("AND")), args...).Scan(&id)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		return nil
	case err != nil:
		return fmt.Errorf("look for rows of %s with the same id: %w", o.Table, err)
	}

	return o.sharedIDError(info, id)
}
