package marking

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/cmd/walrelay/internal/advice"
	"walrelay/decoder"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/postgres/tablecheck"
)

// Options describes the outbox with the relay's present settings.
type Options struct {
	Slots     *slot.Manager // of the whole table
	Polling   bool          // RELAY_MODE=polling, which uses no publication
	Timeless  bool          // the record format does not use created_at
	Retention bool          // the relay will delete old rows
}

// survey reads the facts. It changes nothing.
type survey struct {
	Options
	conn   *pgx.Conn
	outbox *table.Outbox
	info   table.Info
	marks  table.Outbox // outbox with the settings for mark

	inputs inputs
	notes  []string
}

func (s *survey) note(format string, args ...any) {
	s.notes = append(s.notes, fmt.Sprintf(format, args...))
}

func refuse(remedy, reason string, args ...any) error {
	return &postgres.FatalError{Reason: fmt.Sprintf(reason, args...), Remedy: remedy}
}

// NewPlan returns the steps that the table still needs. conn must come from postgres.Connect.
func NewPlan(ctx context.Context, conn *pgx.Conn, o Options) (Plan, error) {
	s := &survey{Options: o, conn: conn, outbox: o.Slots.Outbox}
	reads := []func(context.Context) error{s.readTable, s.readColumns, s.readExistingRows, s.readPublication, s.readIndexes, s.readGrants}
	for _, read := range reads {
		if err := read(ctx); err != nil {
			return Plan{}, err
		}
	}

	if warning, fix := advice.FullIdentity(ctx, conn, s.info.TableOID); warning != "" {
		s.note("%s. This command does not change the identity. To save that WAL %s", warning, fix)
	}

	deletes, err := advice.Deletes(ctx, conn, s.outbox, s.info, false)
	// A relay with keep observes no deletes, and its successor must not poll if in doubt.
	deletesRows := deletes.By == advice.Application || deletes.By == advice.ApplicationOrRelay && s.outbox.AfterPublish == checkpoint.Keep
	if deletesRows {
		s.note("Most rows of %s are deleted without being marked. If the application deletes them before they are published, "+
			"the relay cannot recover their events: stop deleting them, and then set RELAY_MODE=auto.", s.outbox.Table)
	}

	return Plan{
		Steps: s.inputs.steps(), Warning: s.inputs.warning(), Notes: s.notes, PublishedAt: s.marks.Columns.PublishedAt, DeletesRows: deletesRows,
	}, err
}

func (s *survey) readTable(ctx context.Context) (err error) {
	o := s.outbox
	s.info, err = o.Describe(ctx, s.conn)
	if err != nil {
		return err
	}
	if s.info.TableOID == 0 {
		_, err = tablecheck.Inspect(ctx, s.conn, o) // its error suggests existing tables
		return err
	}

	messages, err := state.MessagesOf(o).Read(ctx, s.conn, s.info)
	if err != nil {
		return err
	}
	if o.MessagePrefix != "" || messages.Prefix != "" {
		return refuse("first make the application insert rows instead, and stop using REPLICATION_MESSAGE_PREFIX (docs/advanced/logical-messages.md)",
			"table %s is used with logical messages, which have no row to mark", o.Table)
	}

	readOnly := *o
	readOnly.ReadOnly = true // what only mark requires is yet to be added
	if err := tablecheck.CheckTable(ctx, s.conn, &readOnly, s.info); err != nil {
		return err
	}
	if err := deadletter.For(o).CheckNewColumns(ctx, s.conn); err != nil {
		return err
	}

	s.inputs.table = o.Table
	s.inputs.partitioned = s.info.Kind == "p"
	return nil
}

// readColumns decides which columns to add.
func (s *survey) readColumns(ctx context.Context) error {
	o := s.outbox
	info := s.info
	f := &s.inputs
	s.marks = *o
	s.marks.AfterPublish = checkpoint.Mark

	name := &s.marks.Columns.PublishedAt
	needsTime := o.Published == "" || o.Pending == "" || s.Retention // a status column suffices for marking, but not for retention
	if needsTime && *name == decoder.None {
		var foreign bool
		err := postgres.Query(ctx, s.conn, `SELECT EXISTS (SELECT FROM pg_attribute
WHERE attrelid = $1 AND attname = 'published_at' AND col_description(attrelid, attnum) IS DISTINCT FROM $2)`, info.TableOID, table.MarkComment).Scan(&foreign)
		if err != nil {
			return fmt.Errorf("look for a column to mark: %w", err)
		}

		*name = "published_at"
		if foreign {
			*name = "walrelay_published_at"
		}
	}

	if o.Pending != "" && o.Published == "" && !slices.Contains(table.StatusColumns(o.Pending), *name) {
		return refuse("set OUTBOX_PUBLISHED to the status of a published row, as in OUTBOX_PUBLISHED=status=SENT",
			"a marked row of table %s would still match OUTBOX_PENDING", o.Table)
	}

	if needsTime && !info.HasColumn(*name) {
		f.addPublishedAt = *name
		f.droppedMark = tablecheck.CheckDroppedMark(ctx, s.conn, o, info)
	}

	switch at, _ := decoder.Locate(info.Columns, o.Columns.CreatedAt); {
	case at >= 0 || o.Columns.CreatedAt == decoder.None:
	case s.Timeless:
		f.addCreatedAt = o.Columns.CreatedAt
	default:
		s.note("Column %q is not added, because this ROUTER_FORMAT would write it to the records. Audit and replay need it to select rows by time.",
			o.Columns.CreatedAt)
	}

	why, err := o.WhyUnordered(ctx, s.conn, info)
	f.addOrder = why != ""
	if f.addOrder && info.HasColumn(table.OrderColumn) {
		return refuse("rename that column", "table %s has a column %q that walrelay has not added", o.Table, table.OrderColumn)
	}

	return err
}

// readExistingRows notes what the relay will do with the rows that the table already has.
func (s *survey) readExistingRows(ctx context.Context) error {
	first := !state.HadRelay(ctx, s.conn, s.outbox, s.info)
	if s.outbox.AfterPublish != checkpoint.Keep {
		if first && s.inputs.addPublishedAt != "" && s.outbox.Pending == "" {
			s.note("No relay has run yet, and all existing rows are pending. If another publisher has sent them, set RELAY_EXISTING_ROWS=skip.")
		}
		return nil
	}
	if first {
		s.note("No relay has run yet. If another reader such as Debezium publishes this table, cut over with the present settings, " +
			"and roll out the new ones only after that.")
	}

	// The planner's estimate is missing until the table is analyzed, and then the table is normally small.
	var rows int64
	err := postgres.Query(ctx, s.conn, fmt.Sprintf(`SELECT greatest(sum(reltuples), (SELECT count(*) FROM (SELECT FROM %s LIMIT 100000) t))::bigint
FROM pg_class WHERE relkind = 'r' AND (oid = $1 OR oid IN (SELECT relid FROM pg_partition_tree($1::oid::regclass)))`, s.outbox.Table.SQL()),
		s.info.TableOID).Scan(&rows)
	if err != nil && !postgres.IsPermissionDenied(err) {
		return fmt.Errorf("count the rows of %s: %w", s.outbox.Table, err)
	}
	if rows > 0 {
		s.note("With the new settings, the relay updates each unmarked row once to mark it as published (rows in the table: about %d). "+
			"To save that work, delete the old rows that you do not need before you roll the settings out.", rows)
	}

	return nil
}

// readPublication refuses a publication that would omit the new columns, and notes one that sends more than the relay needs.
func (s *survey) readPublication(ctx context.Context) error {
	sharding, err := state.ShardingOf(s.outbox).Read(ctx, s.conn, s.info)
	if err != nil {
		return err
	}
	if s.Polling || sharding.Count > 1 { // each shard has a publication of its own
		return nil
	}

	m := s.Slots
	name := s.Slots.Names.Publication()
	status, err := m.Status(ctx, s.conn)
	if err != nil {
		return err
	}
	if !status.Publishes() {
		return nil
	}

	scope, err := m.ReadScope(ctx, s.conn, s.info.TableOID)
	switch {
	case err != nil:
		return err
	case scope.ColumnList && (s.inputs.addPublishedAt != "" || s.inputs.addCreatedAt != ""):
		remove := m.Alteration(status, s.info.Version).ShowTables(m.WholeTableSQL(status.RowFilter)...)
		return refuse("remove the list:"+remove, "publication %q has a column list, which would omit the new columns", name)
	case scope.OtherTables || scope.OtherChanges:
		s.note("Publication %q sends more than the inserts into the outbox, and is not changed. To restrict it, %s%s",
			name, scope.NarrowAdvice(), postgres.ShowSQL("%s", m.NarrowSQL(scope, status.RowFilter)))
	}

	return nil
}
