package marking

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/cmd/walrelay/internal/advice"
	"walrelay/decoder"
	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/deadletter"
	"walrelay/internal/store/shard"
	"walrelay/internal/store/slot"
	"walrelay/internal/store/state"
	"walrelay/internal/store/table"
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

	facts facts
	notes []string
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
	for _, read := range []func(context.Context) error{s.readTable, s.readColumns, s.readPublished, s.readPublication, s.readIndexes, s.readGrants} {
		if err := read(ctx); err != nil {
			return Plan{}, err
		}
	}
	deletes, err := advice.Deletes(ctx, conn, s.outbox, s.info)
	if deletes != "" {
		s.note("Most rows of %s are deleted without being marked. If the application deletes them before they are published, "+
			"the relay cannot recover their events: stop deleting them, and then set RELAY_MODE=auto.", s.outbox.Table)
	}
	return Plan{Steps: s.facts.steps(), Notes: s.notes, PublishedAt: s.marks.Columns.PublishedAt, DeletesRows: deletes != ""}, err
}

func (s *survey) readTable(ctx context.Context) (err error) {
	o := s.outbox
	s.info, err = o.Describe(ctx, s.conn)
	if err != nil {
		return err
	}
	if s.info.TableOID == 0 {
		_, err = o.Inspect(ctx, s.conn) // its error suggests existing tables
		return err
	}
	messages, err := state.For(o).ReadMessages(ctx, s.conn, s.info)
	if err != nil {
		return err
	}
	if o.MessagePrefix != "" || messages.Prefix != "" {
		return refuse("first make the application insert rows instead, and stop using REPLICATION_MESSAGE_PREFIX (docs/advanced/logical-messages.md)",
			"table %s is used with logical messages, which have no row to mark", o.Table)
	}
	readOnly := *o
	readOnly.AfterPublish = checkpoint.Keep // what only mark requires is yet to be added
	if err := readOnly.CheckTable(ctx, s.conn, s.info); err != nil {
		return err
	}
	if err := deadletter.For(o).CheckNewColumns(ctx, s.conn); err != nil {
		return err
	}
	s.facts.table, s.facts.partitioned = o.Table, s.info.Kind == "p"
	return postgres.Query(ctx, s.conn, "SELECT relowner::regrole::text FROM pg_class WHERE oid = $1", s.info.TableOID).Scan(&s.facts.owner)
}

// readColumns decides which columns to add.
func (s *survey) readColumns(ctx context.Context) error {
	o, v, f := s.outbox, s.info, &s.facts
	s.marks = *o
	s.marks.AfterPublish = checkpoint.Mark
	name := &s.marks.Columns.PublishedAt
	needsTime := o.Published == "" || o.Pending == "" || s.Retention // a status column suffices for marking, but not for retention
	if needsTime && *name == decoder.None {
		var foreign bool
		err := postgres.Query(ctx, s.conn, `SELECT EXISTS (SELECT FROM pg_attribute
WHERE attrelid = $1 AND attname = 'published_at' AND col_description(attrelid, attnum) IS DISTINCT FROM $2)`, v.TableOID, markComment).Scan(&foreign)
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
	if needsTime && !v.HasColumn(*name) {
		f.addPublishedAt, f.staged = *name, v.HasColumn(stagedColumn)
	}
	switch at, _ := decoder.Locate(v.Columns, o.Columns.CreatedAt); {
	case at >= 0 || o.Columns.CreatedAt == decoder.None:
	case s.Timeless:
		f.addCreatedAt = o.Columns.CreatedAt
	default:
		s.note("Column %q is not added, because this ROUTER_FORMAT would write it to the records. Audit and replay need it to select rows by time.",
			o.Columns.CreatedAt)
	}
	why, err := o.WhyUnordered(ctx, s.conn, v)
	f.addOrder = why != ""
	if f.addOrder && v.HasColumn(table.OrderColumn) {
		return refuse("rename that column", "table %s has a column %q that walrelay has not added", o.Table, table.OrderColumn)
	}
	return err
}

// streams returns the managers of the table's slots: one for each shard.
func (s *survey) streams(ctx context.Context) ([]*slot.Manager, error) {
	sharding, err := state.For(s.outbox).ReadSharding(ctx, s.conn, s.info)
	if err != nil || sharding.Count <= 1 {
		return []*slot.Manager{s.Slots}, err
	}
	var all []*slot.Manager
	for _, id := range shard.All(sharding.Count) {
		m := s.Slots.ForShard(id)
		if err := m.Names.Resolve(ctx, s.conn, s.outbox.Table); err != nil {
			return nil, err
		}
		all = append(all, m)
	}
	return all, nil
}

// readPublished decides whether the existing rows may count as published. That requires keep, with
// slots that have missed nothing. With delete, every row in the table is pending.
func (s *survey) readPublished(ctx context.Context) error {
	if s.facts.addPublishedAt == "" {
		return nil
	}
	streams, err := s.streams(ctx)
	if err != nil {
		return err
	}
	for _, m := range streams {
		h, err := s.readHistory(ctx, m)
		if err != nil {
			return err
		}
		published, err := h.published(s.outbox.Program, m.Names.Slot())
		if err != nil {
			return err
		}
		if !published {
			s.facts.slots = nil
			s.note("The existing rows stay pending. If no relay has run yet, RELAY_EXISTING_ROWS decides whether they are published.")
			return nil
		}
		s.facts.slots = append(s.facts.slots, m.Names.Slot())
		if !h.ran && m.Outbox.Shard.First() {
			s.note("No relay has run yet. Cut over with keep before you change the settings, or newer rows would be published again.")
		}
	}
	return nil
}

// history is what is known about the publishing of one slot.
type history struct {
	keeps    bool // the last relay ran with keep, or else the settings have it
	ran      bool // a relay has streamed
	slot     bool // the slot exists
	intact   bool // the slot is usable, and no events are known to be missing
	snapshot bool // the initial snapshot is unfinished
}

func (h history) published(p table.Program, slot string) (bool, error) {
	switch {
	case !h.keeps, !h.slot && !h.ran:
		return false, nil
	case !h.intact:
		return false, refuse("run "+p.Command("slot recover")+" first, and let the relay catch up",
			"slot %q is lost or has missed events, so the existing rows cannot be marked as published", slot)
	case h.snapshot:
		return false, refuse("let the relay finish it, and try again", "the snapshot of the existing rows is not published yet")
	}
	return true, nil
}

func (s *survey) readHistory(ctx context.Context, m *slot.Manager) (h history, err error) {
	stored := state.For(m.Outbox)
	w, err := m.Status(ctx, s.conn)
	if err != nil {
		return h, err
	}
	last, err := stored.ReadSettings(ctx, s.conn, s.info)
	var record state.SlotRecord
	var gap state.Gap
	if err == nil {
		record, gap, err = stored.ReadSlot(ctx, s.conn)
	}
	if err != nil && !postgres.HasCode(err, "42P01") { // the relay can run without walrelay_state
		return h, err
	}
	h = history{keeps: last.Keeps(), ran: record.Slot != "", slot: w.Slot, snapshot: record.UnfinishedSnapshot}
	if last.AfterPublish == "" {
		h.keeps = s.outbox.AfterPublish == checkpoint.Keep
	}
	moved := record.Limit != 0 && w.ConfirmedFlush > record.Limit && w.ActivePID == 0
	h.intact = w.Usable(s.info) && !w.Omits() && !moved && !gap.Open && !gap.Unrecovered() && !w.Version.InterruptedSince(record.Publication.Version)
	return h, nil
}

// readPublication decides whether to narrow the publication.
func (s *survey) readPublication(ctx context.Context) error {
	streams, err := s.streams(ctx)
	if err != nil || s.Polling || len(streams) > 1 { // each shard has a publication of its own
		return err
	}
	m, name := s.Slots, s.Slots.Names.Publication()
	w, err := m.Status(ctx, s.conn)
	if err != nil || !w.Publishes() {
		return err
	}
	scope, err := m.ReadScope(ctx, s.conn, s.info.TableOID)
	if err != nil {
		return err
	}
	if scope.ColumnList && (s.facts.addPublishedAt != "" || s.facts.addCreatedAt != "") {
		return refuse("remove the list with ALTER PUBLICATION … SET TABLE", "publication %q has a column list, which would omit the new columns", name)
	}
	if !scope.OtherTables && !scope.OtherChanges {
		return nil
	}
	shared, err := m.CheckShared(ctx, s.conn)
	sql := m.NarrowSQL(scope, w.RowFilter)
	unchanged := func(why, advice string) {
		s.note("Publication %q sends more than the inserts into the outbox, but is not changed, because %s. %s: BEGIN; %s; COMMIT;",
			name, why, advice, strings.Join(sql, "; "))
	}
	switch {
	case len(scope.OtherSlots) > 0:
		unchanged("another slot may use it ("+strings.Join(scope.OtherSlots, ", ")+")", "Once their readers use other publications, run")
	case shared != "":
		unchanged("it includes another outbox", "Once that has its own slot and publication, run")
	case !scope.Alterable:
		unchanged("this role may not", "As its owner "+scope.Owner+", run")
	default:
		s.facts.narrow = sql
	}
	return err
}
