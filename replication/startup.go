package replication

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/internal/conn/postgres"
	"walrelay/internal/conn/walsender"
	"walrelay/internal/engine/delivery"
	"walrelay/internal/store/state"
	"walrelay/internal/store/table"
)

// startup is a session before it streams, while its replication connection still accepts SQL.
type startup struct {
	*session
	repl    *pgconn.PgConn // holds the advisory lock
	stored  state.State    // as last read from or written to store
	gap     state.Gap      // the last WAL gap in walrelay_state
	copying bool           // switching from polling: pending rows are published from the table first

	messages decoder.MessageOptions // zero without REPLICATION_MESSAGE_PREFIX

	// The disk guard runs from the time that the session has a slot until it streams.
	hasSlot   atomic.Bool
	guarded   context.Context // cancelled if the guard fails
	stopGuard func() error    // nil until the relay is the leader
}

// readSlot reads the slot's confirmed LSN and the walsender's PID on the replication connection.
func (x *startup) readSlot(ctx context.Context) (err error) {
	x.origin.confirmed, x.origin.pid, err = x.queryConfirmed(ctx, x.repl)
	return err
}

func (x *startup) queryConfirmed(ctx context.Context, conn *pgconn.PgConn) (confirmed pglogrepl.LSN, pid int32, err error) {
	rows, err := postgres.QuerySimple(ctx, conn,
		fmt.Sprintf("/* walrelay:confirmed */ SELECT confirmed_flush_lsn, pg_backend_pid() FROM pg_replication_slots WHERE slot_name = '%s'", x.outbox.Names.Slot()))
	if err != nil {
		return 0, 0, fmt.Errorf("read the confirmed LSN of the slot: %w", err)
	}
	if len(rows) != 1 {
		return 0, 0, fmt.Errorf("slot %q is gone", x.outbox.Names.Slot())
	}
	confirmed, err = pglogrepl.ParseLSN(rows[0][0])
	if err != nil {
		return 0, 0, fmt.Errorf("slot %q: confirmed_flush_lsn %q: %w", x.outbox.Names.Slot(), rows[0][0], err)
	}
	if _, err := fmt.Sscan(rows[0][1], &pid); err != nil { // PgConn.PID is wrong through a proxy
		return 0, 0, fmt.Errorf("read the PID of the walsender: %w", err)
	}
	return confirmed, pid, nil
}

// prepare creates the tracker, window and decoder.
func (x *startup) prepare(ctx context.Context) error {
	covered, err := x.stored.Covered()
	if err != nil {
		return err
	}
	x.lookup = lookup{outbox: x.outbox, info: &x.info, shared: x.shared, connect: x.connectSameServer, resume: x.resumeReading}
	x.overlap = overlap{source: x.source, lookup: &x.lookup, covered: covered, snapshot: x.stored.Snapshot, delivered: x.record.Confirmed, gap: x.gap}
	if x.info.Model.ReusableIDs() {
		x.ids = &reusedIDs{outbox: x.outbox, info: &x.info, log: x.log}
	}
	if err := x.ids.observe(ctx, x.sql); err != nil {
		return err
	}
	m := &x.resume
	rows, window := windowRows, 0
	if x.defersSettling() {
		rows, window = min(max(x.source.maxUnsettled, windowRows), checkpoint.MaxRows), windowRows
	}
	x.tracker = checkpoint.NewTracker(checkpoint.Options{
		Rows: rows, Window: window, Start: x.origin.confirmed, Settles: x.source.settles(), Place: m.settled, Strict: x.listsSettledRows(),
	})
	x.window = &delivery.Window{Tracker: x.tracker, Shared: x.shared, Acker: x.session, Wait: x.wait}
	if err := x.tracker.AddRecovered(m.record.Unsettled); err != nil {
		return err
	}
	x.approval.approved.Store(new(x.tracker.Watermark()))
	x.signals.room = x.tracker.NewWaiter()
	x.signals.wake = make(chan struct{}, 1)
	x.feedback.trusted.Store(true) // ensure has just checked the publication
	x.decoder = decoder.New(x.outbox.Table, x.outbox.Columns, x.shared.RowLimit)
	x.decoder.Read(x.info.Model.DecoderOptions)
	if p := x.record.Publication; p.TableOID == x.info.TableOID {
		x.decoder.AcceptFormerNames(p.TableOID, p.TableSince, x.origin.walEnd)
		x.decoder.RequireOID(x.outbox.OID != 0)
	}
	x.decoder.Expect(x.info.Columns)
	x.decoder.AcceptOutdated(x.info.Columns)
	x.decoder.In(x.info.Definition.Zone)
	if prefix := x.outbox.MessagePrefix; prefix != "" {
		x.decoder.ReadMessages(prefix, x.info.Columns, table.MessageIDLimit(x.info.Model.Keys.Witness))
		x.decoder.SetMessageOptions(x.messages)
	}
	x.shared.DeadLetters.Buffer.SetRowEncoder(x.decoder.TextRecord)
	x.window.EnableResend(delivery.ResendOptions{CheckLease: x.checkLease, EncodeRow: x.decoder.TextRecord})
	x.updates.wanted.Store(true)
	x.txn.position.Timeline = x.stored.Moves.Timeline(x.origin.timeline)
	return nil
}

// start issues START_REPLICATION. With LSN 0/0 the server starts at the slot's confirmed LSN.
func (x *startup) start(ctx context.Context) (err error) {
	messages, limit := "", x.shared.RowLimit
	if x.outbox.MessagePrefix != "" {
		messages, limit = ", messages 'true'", x.messages.MaxBytes+messageOverhead
	}
	sql := fmt.Sprintf(`START_REPLICATION SLOT "%s" LOGICAL 0/0 (proto_version '1', publication_names '%s'%s)`,
		x.outbox.Names.Slot(), strings.ReplaceAll(pgx.Identifier{x.outbox.Names.Publication()}.Sanitize(), "'", "''"), messages)
	x.wire, err = walsender.Start(ctx, x.repl, sql, walsender.Options{Limit: limit, Notice: x.notice, BeforeRead: x.flush})
	var pg *pgconn.PgError
	if errors.As(err, &pg) && pg.Code == "55000" {
		return x.slotLost(err)
	}
	return err
}

// slotLost explains SQLSTATE 55000 from START_REPLICATION, whose text varies between versions.
func (x *startup) slotLost(err error) error {
	return &postgres.ModeError{
		Cause:  postgres.CauseSlotLost,
		Reason: fmt.Sprintf("slot %q cannot be read any more", x.outbox.Names.Slot()),
		Remedy: x.source.slots.ReplaceAdvice(),
		Err:    err,
	}
}
