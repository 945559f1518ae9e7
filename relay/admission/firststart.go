package admission

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// The first start takes these steps, so that no wait turns new events into existing rows:
//
//  1. It makes its refusals. Nothing is stored yet.
//  2. It applies RELAY_EXISTING_ROWS, and stores the phase. A session that streams also creates the slot.
//  3. It compares the partitioner, which can wait for Kafka or an operator, and then stores the settings.
//
// Until an event is published, the start is a state.Trial, which running relays renew.

// trialTimeout is how long no relay must have run before a trial counts as abandoned.
const trialTimeout = time.Hour

func isAbandoned(trial state.Trial) bool { return trial.Open && trial.Idle > trialTimeout }

// beginStart runs at the end of Ensure. It makes the refusal of step 1 for a stream that will not apply RELAY_EXISTING_ROWS.
func (t *Tables) beginStart(ctx context.Context, conn *pgx.Conn, info table.Info, trial state.Trial) error {
	if trial.Open && t.Settings.admitted.Converted { // an earlier release neither renews a trial nor ends it when it publishes
		if _, err := state.For(t.Outbox).RenewTrial(ctx, conn, true); err != nil {
			return err
		}
		trial = state.Trial{}
	}

	t.abandoned = isAbandoned(trial) && !t.InTrial.Load()
	t.InTrial.Store(trial.Open && !t.abandoned)

	streamsAtOnce := !t.Relay.Polls() && (t.known.Slot || t.Outbox.AfterPublish == checkpoint.Keep)
	if !t.Gate.unstored || !streamsAtOnce {
		return nil
	}

	stored, err := state.For(t.Outbox).Read(ctx, conn, info)
	if err != nil || stored.Phase != state.Unknown {
		return err
	}
	return t.checkTopics(ctx, conn, info)
}

// ApplyExisting applies RELAY_EXISTING_ROWS at the first start. The caller holds the advisory lock, and then stores a phase.
func (t *Tables) ApplyExisting(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	if err := t.applyExisting(ctx, conn, info); err != nil {
		return err
	}

	open, err := state.For(t.Outbox).BeginTrial(ctx, conn, info)
	t.abandoned = false
	t.InTrial.Store(open)
	return err
}

// StartPolling takes the remaining steps for a polling session that is not paused. It returns the state that it has found.
func (t *Tables) StartPolling(ctx context.Context, conn *pgx.Conn, info table.Info) (state.State, error) {
	stored, err := state.For(t.Outbox).Read(ctx, conn, info)
	if err != nil {
		return stored, err
	}

	if stored.Phase == state.Unknown {
		if err := t.ApplyExisting(ctx, conn, info); err != nil {
			return stored, err
		}
		if err := state.For(t.Outbox).WriteState(ctx, conn.PgConn(), info, state.State{Phase: state.Polling}); err != nil {
			return stored, err
		}
	}

	return stored, t.FinishStart(ctx, conn, info)
}

// FinishStart takes step 3 unless settings are stored, and refuses an abandoned trial. A session must call it before it publishes.
func (t *Tables) FinishStart(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	if t.abandoned {
		if err := t.checkAbandoned(ctx, conn, info); err != nil {
			return err
		}
		t.abandoned = false
		t.InTrial.Store(true)
	}

	if !t.Gate.unstored {
		return nil
	}
	if err := t.Settings.checkFirstStart(ctx, conn, info); err != nil {
		return err
	}
	return t.storeFirstSettings(ctx, conn, info)
}

// StartPaused takes step 3 ahead of step 2 if the relay is paused, unless it would wait. A relay that waits would
// not notice the end of the pause, after which the rows are no longer those of another publisher.
func (t *Tables) StartPaused(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	if !t.Gate.unstored {
		return nil
	}

	pause, err := state.For(t.Outbox).ReadPause(ctx, conn)
	if err != nil || pause.Since.IsZero() {
		return err
	}

	if err := t.checkTopics(ctx, conn, info); err != nil {
		if errors.As(err, new(*postgres.FatalError)) { // CheckFirstStart reports it
			return nil
		}
		return err
	}

	d, err := t.Partitioner.Compare(ctx, conn, t.Outbox, info)
	switch {
	case errors.As(err, new(KafkaError)):
		return nil
	case err != nil:
		return err
	case len(d) > 0 && !slices.Contains(t.Outbox.Choices.Accept, partitionerVariable):
		t.Log.Warn("this paused relay would wait after resume", "reason", d[0].Text, "remedy", d[0].Fix)
		return nil
	}
	return t.storeFirstSettings(ctx, conn, info)
}

func (t *Tables) storeFirstSettings(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	if err := t.Gate.recordSettings(ctx, conn, info, state.Settings{}, delivery.Admission{}); err != nil {
		return err
	}
	t.Gate.unstored = false
	return nil
}

// CheckFirstStart reports whether the first start is still to come or its trial was abandoned, and returns the error with
// which the relay would refuse to start now. It changes no row of the outbox, and logs nothing.
func (o Options) CheckFirstStart(ctx context.Context, conn *pgx.Conn, info table.Info) (firstStart bool, err error) {
	stored, why, err := state.For(o.Outbox).ReadState(ctx, conn, info)
	if err != nil || why != "" {
		return false, err
	}
	if stored.Phase == state.Unknown {
		return true, o.CheckExisting(ctx, conn, info)
	}

	trial, err := state.For(o.Outbox).QueueTrial(ctx, postgres.NewBatch(conn))()
	if err != nil || !isAbandoned(trial) {
		return false, err
	}

	last, err := state.For(o.Outbox).QueueRecord(ctx, postgres.NewBatch(conn), info)()
	if err != nil || last.Converted { // see beginStart
		return false, err
	}

	o.Log = slog.New(slog.DiscardHandler)
	return true, o.checkAbandoned(ctx, conn, info)
}

// CheckExisting is CheckFirstStart for a table that is known to have had no relay.
func (o Options) CheckExisting(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	o.Log = slog.New(slog.DiscardHandler)
	switch {
	case o.Outbox.AfterPublish == checkpoint.Keep, o.Existing == PublishRows:
	case o.Existing == AutoRows:
		return o.applyExisting(ctx, conn, info)
	default:
		if err := o.Outbox.CheckSkippable(info); err != nil {
			return err
		}
	}
	return o.checkTopics(ctx, conn, info)
}
