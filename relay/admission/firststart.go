package admission

import (
	"context"
	"errors"
	"fmt"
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
//  1. If it would publish the existing rows, it makes its refusals. Nothing is stored yet.
//  2. It applies RELAY_EXISTING_ROWS, and stores the phase. A session that streams also creates the slot.
//  3. With skip or keep, it looks up the default topics only now, because a later step 2 would skip the events written meanwhile.
//     It compares the partitioner, which can wait for Kafka or an operator, and then stores the settings.
//
// Until an event is published, the start is a state.Trial, which running relays renew. With keep, it ends with step 3.
// If step 3 leaves a slot waiting, another publisher may go on, so the stream later skips the rows that are no longer pending.

// trialTimeout is how long no relay must have run before a trial counts as abandoned.
const trialTimeout = time.Hour

// recordLimit is how long the record of a wait can delay a shutdown.
const recordLimit = 2 * time.Second

const abandonedHistory = "no relay has published it, or run in the last hour"

func isAbandoned(trial state.Trial) bool {
	return trial.Open && !trial.Keep && trial.Idle > trialTimeout
}

// beginStart runs at the end of Ensure. It prepares the first start of a stream that will not call ApplyExisting.
func (t *Tables) beginStart(ctx context.Context, conn *pgx.Conn, info table.Info, trial state.Trial) error {
	if trial.Open && t.Settings.admitted.Converted { // an earlier release neither renews a trial nor ends it when it publishes
		if err := state.TrialOf(t.Outbox).End(ctx, conn); err != nil {
			return err
		}
		trial = state.Trial{}
	}

	t.trial = trial
	t.abandoned = isAbandoned(trial) && !t.InTrial.Load()
	t.InTrial.Store(trial.Open && !trial.Keep && !t.abandoned)

	keeps := t.Outbox.AfterPublish == checkpoint.Keep
	streamsAtOnce := !t.Polls() && (t.known.Slot || keeps)
	if !t.Gate.unstored || (!streamsAtOnce && !trial.Keep) {
		return nil
	}

	stored, err := state.PhaseOf(t.Outbox).Read(ctx, conn, info)
	switch {
	case err != nil:
		return err
	case stored.Phase == state.Streaming && trial.Keep && !keeps:
		return t.restartWithoutKeep(ctx, conn, info)
	case stored.Phase != state.Unknown || !streamsAtOnce:
		return nil
	case !t.known.Slot:
		return t.writeTrial(ctx, conn, info, state.Trial{Keep: true, CheckTopics: true})
	}

	// The slot already holds the new events, so nothing needs to be stored before a refusal or a wait.
	if err := t.checkTopics(ctx, conn, info); err != nil {
		return err
	}
	return t.Settings.checkFirstStart(ctx, conn, info, "")
}

// restartWithoutKeep checks and publishes the rows that a first start with keep has left pending before it published anything.
func (t *Tables) restartWithoutKeep(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	if t.Existing == SkipRows { // only the slot shows which rows were written since, and it can be dropped before they are sent
		return state.UnfinishedFirstStartError(t.Outbox)
	}

	if err := t.checkAbandoned(ctx, conn, info, "no relay has published it"); err != nil {
		return err
	}
	if err := state.PhaseOf(t.Outbox).Write(ctx, conn.PgConn(), info, state.State{Phase: state.Polling}); err != nil { // the old rows come first
		return err
	}
	return t.writeTrial(ctx, conn, info, state.Trial{CheckTopics: t.trial.CheckTopics})
}

// ApplyExisting applies RELAY_EXISTING_ROWS at the first start. The caller holds the advisory lock, and then stores a phase.
func (t *Tables) ApplyExisting(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	if t.Existing != SkipRows {
		if err := t.checkPublishing(ctx, conn, info); err != nil {
			return err
		}
		return t.writeTrial(ctx, conn, info, state.Trial{})
	}

	inherited, err := t.inheritedTopics(ctx, conn, info) // the skipped rows will look like another publisher's
	if err != nil {
		return err
	}
	if err := skipPending(ctx, conn, t.Outbox, info, t.Log); err != nil {
		return err
	}
	return t.writeTrial(ctx, conn, info, state.Trial{CheckTopics: len(inherited) > 0})
}

func (t *Tables) writeTrial(ctx context.Context, conn *pgx.Conn, info table.Info, trial state.Trial) error {
	open, err := state.TrialOf(t.Outbox).Write(ctx, conn, info, trial)
	t.trial = trial
	t.abandoned = false
	t.InTrial.Store(open && !trial.Keep)
	return err
}

// StartPolling takes the remaining steps for a polling session that is not paused. It returns the state that it has found.
func (t *Tables) StartPolling(ctx context.Context, conn *pgx.Conn, info table.Info) (state.State, error) {
	stored, err := state.PhaseOf(t.Outbox).Read(ctx, conn, info)
	if err != nil {
		return stored, err
	}

	if stored.Phase == state.Unknown {
		if err := t.ApplyExisting(ctx, conn, info); err != nil {
			return stored, err
		}
		if err := state.PhaseOf(t.Outbox).Write(ctx, conn.PgConn(), info, state.State{Phase: state.Polling}); err != nil {
			return stored, err
		}
	}

	return stored, t.FinishStart(ctx, conn, info)
}

// FinishStart takes what remains of step 3, and refuses an abandoned trial. A session must call it before it publishes.
func (t *Tables) FinishStart(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	if t.abandoned {
		if err := t.checkAbandoned(ctx, conn, info, abandonedHistory); err != nil {
			return err
		}
		t.abandoned = false
		t.InTrial.Store(true)
	}

	err := t.finishChecks(ctx, conn, info)
	if errors.As(err, new(KafkaError)) {
		err = fmt.Errorf("%w%s", err, t.slotAdvice())
	}
	if err == nil || t.Polls() || !t.InTrial.Load() || t.trial.Waited {
		return err
	}

	ctx, done := context.WithTimeout(context.WithoutCancel(ctx), recordLimit) // the relay may be stopped as soon as it has logged the wait
	defer done()

	trial := t.trial
	trial.Waited = true
	if err := t.writeTrial(ctx, conn, info, trial); err != nil {
		t.Log.Debug("cannot record that the first start waits", "error", err)
	}
	return err
}

// hasWaited reports whether an earlier session has begun the first start, and could not finish it. With keep the result is
// false, because the marks may then be those of a publisher with other consumers.
func (t *Tables) hasWaited() bool {
	unfinished := t.trial.Open && t.Gate.unstored // a relay can be killed before it records the wait
	return (t.trial.Waited || unfinished) && !t.trial.Keep && t.Outbox.AfterPublish != checkpoint.Keep
}

// slotAdvice is for a first start that cannot continue. It is empty if the session has no slot.
func (t *Tables) slotAdvice() string {
	if t.Polls() {
		return ""
	}
	return fmt.Sprintf(" (replication slot %s already exists and retains WAL: if you abandon this start, stop the relay and run %s)",
		t.Outbox.Names.Slot(), t.Outbox.Command("slot drop"))
}

// finishChecks is step 3.
func (t *Tables) finishChecks(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	if t.trial.CheckTopics {
		err := t.checkTopics(ctx, conn, info)
		if refusal, refused := errors.AsType[*postgres.FatalError](err); refused {
			refusal.Remedy += "; the relay then publishes the events that were written since its first start" + t.slotAdvice()
		}
		if err != nil {
			return err
		}
		if err := t.writeTrial(ctx, conn, info, state.Trial{Keep: t.trial.Keep, Waited: t.trial.Waited}); err != nil {
			return err
		}
	}

	if t.Gate.unstored {
		err := t.Settings.checkFirstStart(ctx, conn, info, t.slotAdvice())
		needsSlot := t.Outbox.AfterPublish == checkpoint.Keep && t.Polls() // logical messages and deleted rows are lost until it exists
		if needsSlot && errors.As(err, new(KafkaError)) {
			t.Log.Info("the partitioner was not compared with the existing records", "error", err)
		} else if err != nil {
			return err
		}
		if err := t.storeFirstSettings(ctx, conn, info); err != nil {
			return err
		}
	}

	if !t.trial.Keep {
		return nil
	}
	return state.TrialOf(t.Outbox).End(ctx, conn) // the settings now record keep
}

// StartPaused takes step 3 ahead of step 2 if the relay is paused, unless it would wait. A relay that waits would
// not notice the end of the pause, after which the rows are no longer those of another publisher.
func (t *Tables) StartPaused(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	if !t.Gate.unstored {
		return nil
	}

	pause, err := state.PauseOf(t.Outbox).Read(ctx, conn)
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

// CheckFirstStart reports whether the first start is still to come, unfinished or abandoned, and returns the error with
// which the relay would refuse to start now. It changes no row of the outbox, and logs nothing.
func (o Options) CheckFirstStart(ctx context.Context, conn *pgx.Conn, info table.Info) (firstStart bool, err error) {
	stored, why, err := state.PhaseOf(o.Outbox).ReadIfAvailable(ctx, conn, info)
	if err != nil || why != "" {
		return false, err
	}
	if stored.Phase == state.Unknown {
		return true, o.CheckExisting(ctx, conn, info)
	}

	trial, err := state.TrialOf(o.Outbox).Queue(ctx, postgres.NewBatch(conn))()
	if err != nil || (!isAbandoned(trial) && !trial.CheckTopics) {
		return false, err
	}

	last, err := state.SettingsOf(o.Outbox).QueueRecord(ctx, postgres.NewBatch(conn), info)()
	if err != nil || last.Converted { // see beginStart
		return false, err
	}

	o.Log = slog.New(slog.DiscardHandler)
	if isAbandoned(trial) {
		if err := o.checkAbandoned(ctx, conn, info, abandonedHistory); err != nil {
			return true, err
		}
	}
	if trial.CheckTopics {
		return true, o.checkTopics(ctx, conn, info)
	}
	return true, nil
}

// CheckExisting is CheckFirstStart for a table that is known to have had no relay.
func (o Options) CheckExisting(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	o.Log = slog.New(slog.DiscardHandler)
	switch {
	case o.Outbox.AfterPublish == checkpoint.Keep, o.Existing == PublishRows:
	case o.Existing == AutoRows:
		return o.checkPublishing(ctx, conn, info)
	default:
		if err := o.Outbox.CheckSkippable(info); err != nil {
			return err
		}
	}
	return o.checkTopics(ctx, conn, info)
}
