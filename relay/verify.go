package relay

import (
	"context"
	"errors"
	"log/slog"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/postgres/tablecheck"
	"walrelay/relay/admission"
	"walrelay/relay/control"
	"walrelay/replication"
)

// verifier runs the checks of a session that need no advisory lock. It has no state of its own.
type verifier struct {
	outbox  *table.Outbox
	member  *control.Options
	queries queries
	tables  *admission.Tables
	gates   *gateWatch
	log     *slog.Logger
	stream  *replication.Source // nil unless RELAY_MODE=wal, because the other modes can poll
}

// verify runs the checks that are cheap enough to repeat.
func (v *verifier) verify(ctx context.Context) error {
	return v.queries.withConn(ctx, func(conn *pgx.Conn) error {
		_, err := v.verifyOn(ctx, conn)
		return err
	})
}

// verifyOn is verify on the given connection. It also returns the description of the table.
func (v *verifier) verifyOn(ctx context.Context, conn *pgx.Conn) (table.Info, error) {
	info, err := tablecheck.Inspect(ctx, conn, v.outbox)
	if err != nil {
		return info, err
	}
	return info, v.verifyTables(ctx, conn, info)
}

// verifyThoroughly adds the checks that are too costly to repeat once they have passed: new connections and a dry run.
func (v *verifier) verifyThoroughly(ctx context.Context) error {
	if v.member.Pooled == nil && v.member.Queries != nil {
		v.member.Queries.CloseIdle() // an open connection does not show that another can be opened
	}

	return v.queries.withConn(ctx, func(conn *pgx.Conn) error {
		info, err := v.inspectForStream(ctx, conn)
		if err != nil {
			return err
		}
		if err := v.verifyTables(ctx, conn, info); err != nil {
			return err
		}
		return v.outbox.DryRunOne(ctx, conn, info)
	})
}

// inspectForStream describes the table, and checks that it can be streamed if the relay depends on that.
func (v *verifier) inspectForStream(ctx context.Context, conn *pgx.Conn) (table.Info, error) {
	if v.stream == nil {
		return tablecheck.Inspect(ctx, conn, v.outbox)
	}
	return v.stream.Verify(ctx, conn)
}

// verifyTables checks the columns of the outbox, and the relay's own tables.
func (v *verifier) verifyTables(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	admission.WarnOfUnknownColumns(v.outbox, info, v.log)
	if v.member.NoOwnTables {
		return nil
	}

	if err := v.gates.checkStandby(ctx, conn, info); err != nil {
		return err
	}
	if err := v.verifyState(ctx, conn); err != nil {
		return err
	}
	if err := v.verifySettings(ctx, conn, info); err != nil {
		return err
	}
	return v.tables.VerifyDeadLetters(ctx, conn, info)
}

// verifyState checks the privileges on walrelay_state, if the settings cannot do without it. A
// missing table is left to the leader, which creates it.
func (v *verifier) verifyState(ctx context.Context, conn *pgx.Conn) error {
	required := !v.outbox.Shard.Whole() || (!v.tables.Streams && (v.tables.Existing == admission.SkipRows || v.tables.ExactlyOnce))
	if !required {
		return nil
	}

	exists, why, err := state.For(v.outbox).CheckAccess(ctx, conn)
	if err != nil {
		return err
	}
	if !exists || why == "" {
		return nil
	}
	return errors.New(why)
}

// verifySettings checks that the relay's settings allow it to succeed the present leader.
func (v *verifier) verifySettings(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	if err := admission.CheckPrefix(ctx, conn, v.outbox, info); err != nil {
		return err
	}

	if err := state.CheckOwnMarks(ctx, conn, v.outbox, info); err != nil {
		return err
	}
	_, why, err := state.For(v.outbox).CheckAccess(ctx, conn)
	if err != nil {
		return err
	}
	if why != "" {
		return nil
	}

	successor := state.Successor{Outbox: v.outbox, Streams: v.tables.Streams}
	if _, err := successor.Check(ctx, conn, info); err != nil {
		return err
	}
	if !v.tables.Streams {
		return nil
	}

	record, _, err := state.SlotOf(v.outbox).Read(ctx, conn)
	if err != nil {
		return err
	}

	if record.Slot != v.tables.Slots.Names.Slot() { // the leader's new slot may have gained or lost the database suffix
		if err := v.tables.Slots.Names.ResolveSlot(ctx, conn); err != nil {
			return err
		}
	}
	return v.tables.Slots.CheckNames(ctx, conn, info, record)
}
