package replication

import (
	"context"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/settle"
	"walrelay/postgres/state"
	"walrelay/replication/slotlifecycle"
)

// lockedLimit bounds the published but locked rows that a stream takes over at its start. They
// count towards windowRows, so too many would leave no room for new rows.
const lockedLimit = windowRows / 2

// resumer gathers what planResume needs, and carries out its plan. It runs under the advisory lock, before anything is published.
type resumer struct {
	env       *env
	sql       *pgx.Conn
	repl      *pgconn.PgConn // holds the advisory lock
	memory    *delivery.Memory
	lifecycle *slotlifecycle.Controller
	last      *lastStream
	discarded map[checkpoint.Row]bool

	handover        *slotlifecycle.Start
	slot            slotlifecycle.Origin
	afterDeadLetter bool // see resumesAfterDeadLetter
}

// resumesAfterDeadLetter reports whether the last dead letter can show more progress than is stored. It runs before the session has a slot.
func resumesAfterDeadLetter(ctx context.Context, e *env, sql *pgx.Conn) (bool, error) {
	former, err := readFormerDeadLetters(ctx, e, sql)
	if err != nil || e.deps.Guarantee.Transactional() || (e.deps.DeadLetters.Buffer == nil && !former) {
		return false, err
	}
	return true, deadletter.For(e.outbox).CheckLastPosition(ctx, sql, e.log)
}

// readFormerDeadLetters shows a relay that halts what its predecessors have left in the dead-letter table. Like any other
// relay, it must resume after the last dead letter, and skip the completed ones that the slot replays. It reports whether there may be any.
func readFormerDeadLetters(ctx context.Context, e *env, sql *pgx.Conn) (bool, error) {
	deadLetters := e.deps.DeadLetters
	if deadLetters.Buffer != nil {
		return false, nil
	}
	deadLetters.ClearFormer()
	readable, err := e.deps.UnusedDeadLetters.MayHaveReadableRows(ctx, sql)
	if err != nil || !readable {
		return false, err
	}

	store := deadletter.For(e.outbox)
	schema, err := store.ReadUnusedSchema(ctx, sql, e.info)
	if err != nil || schema == nil {
		return true, err // the last one's position applies with any column settings
	}

	survey, err := store.Survey(ctx, sql, *schema, context.Context.Err) // Open keeps the lock's connection alive
	if err != nil {
		return true, err
	}

	deadLetters.ReserveMemory(0, survey.Remembered())
	completed, omitted, err := store.Completed(ctx, sql, *schema, survey)
	deadLetters.SetFormer(schema.Writes, delivery.Known{Completed: completed, Omitted: []deadletter.Omitted{omitted}})
	return true, err
}

// load decides where to resume, settles the rows that earlier sessions published, and records this process as the leader.
func (r *resumer) load(ctx context.Context) (*resumeState, error) {
	in, err := r.readInput(ctx)
	if err != nil {
		return nil, err
	}

	plan := planResume(in)
	plan.skip, err = r.env.outbox.Reidentify(ctx, r.sql, r.env.info, plan.skip)
	if err != nil {
		return nil, err
	}
	if in.record != nil && plan.rewound() && !r.slot.Copying {
		r.env.log.Warn("exactly-once: PostgreSQL has no valid progress up to the checkpoint on Kafka, so events in this range may be published again",
			"from_lsn", plan.start().LSN.String(), "to_lsn", plan.skipFrom.LSN.String(),
			"possible_cause", "a failover, a restore, or a restart without table walrelay_state, which "+r.env.outbox.Command("migrate up")+" creates")
	}

	r.env.origin.serverStarted = in.server.started
	sameServer := in.server.started.Equal(r.last.serverStarted)
	if !sameServer { // a restore may have made their rows pending again
		clear(r.discarded)
	}

	resume := &resumeState{awaitsCommits: r.env.deps.Guarantee.AwaitsInherited(sameServer)}
	listed := resume.load(in, plan)
	r.env.stamp(&resume.record)

	if err := r.handover.Inherit(ctx, listed); err != nil {
		return nil, err
	}

	// Settle the rows that earlier sessions published now, because the stream will not replay those
	// that the slot has passed. At-least-once leaves them to the stream if that replays them all, so
	// that they are settled in order, and only after the stored position has passed them.
	replayed := resume.settled.Before(resume.published) || (!r.slot.Copying && in.replaysUnsettled())
	if in.record != nil || !replayed {
		resume.record.Unsettled, err = r.settleList(ctx, resume, listed, in.polled())
		if err != nil {
			return nil, r.env.outbox.ExplainSettleError(err)
		}
	}

	stored, err := r.claimProgress(ctx, state.Progress{Settled: resume.settled, Published: resume.published, Process: r.memory.Leadership.Process()})
	if err != nil {
		return nil, err
	}

	start := plan.start()
	if !stored { // the progress row of walrelay_state is locked
		start = plan.skipFrom
		resume.unclaimed = true
	} else if in.stored != nil {
		start = resume.settled
	}

	resume.record.SetPosition(start)
	if in.record != nil {
		resume.inherited.Store(&inheritedList{from: start, rows: plan.skip, persisted: stored})
	}

	return resume, nil
}

// claimProgress records this process as the leader. It returns false if the progress row is locked.
func (r *resumer) claimProgress(ctx context.Context, p state.Progress) (stored bool, err error) {
	if !r.env.admission.HasState {
		return true, nil
	}

	stored, err = state.ProgressOf(r.env.outbox).Claim(ctx, r.repl, r.env.info, p, r.lifecycle.StreamName())
	if stored {
		err = r.handover.ClaimLead(ctx)
	}
	return stored, err
}

// readInput queries PostgreSQL and, in exactly-once, Kafka, which fences the previous producer.
func (r *resumer) readInput(ctx context.Context) (in resumeInput, err error) {
	in = resumeInput{
		server:      serverIdentity{timeline: r.env.origin.timeline, source: r.env.sourceHash()},
		confirmed:   r.env.origin.confirmed,
		recorded:    r.slot.Recorded,
		previous:    r.last.previous(r.memory.Leadership),
		reusableIDs: r.env.info.Model.ReusableIDs(),
	}

	in.server.started, in.server.walEnd, err = postgres.StartTimeAndLSN(ctx, r.sql)
	if err != nil {
		return in, err
	}

	if r.env.admission.HasState {
		in.stored, err = state.ProgressOf(r.env.outbox).Read(ctx, r.sql, r.env.info, r.lifecycle.StreamName())
		if err != nil {
			return in, err
		}
	}

	if r.afterDeadLetter {
		in.deadLetter, err = deadletter.For(r.env.outbox).LastPosition(ctx, r.sql, r.env.admission.HasState, r.slot.Moves)
		if err != nil {
			return in, err
		}
	}

	if err := r.keepFormerProgress(ctx, &in); err != nil {
		return in, err
	}

	in.record, err = r.env.deps.Guarantee.Resume(ctx, r.sql, r.env.outbox, r.env.info)
	if err != nil {
		return in, err
	}
	if in.needsNote() {
		in.recorded, err = r.handover.LastNote(ctx)
	}
	return in, err
}

// keepFormerProgress adopts the progress of the previous publication, if that ends in an unconfirmed
// transaction. A position counts Insert messages, so both publications must deliver the same ones.
func (r *resumer) keepFormerProgress(ctx context.Context, in *resumeInput) error {
	if in.stored == nil || r.env.outbox.MessagePrefix != "" || !strings.HasPrefix(in.stored.OtherStream, r.env.outbox.Names.Slot()+" ") {
		return nil
	}

	former, err := state.ProgressOf(r.env.outbox).Read(ctx, r.sql, r.env.info, in.stored.OtherStream)
	if err != nil {
		return err
	}

	last := max(former.Settled.LSN, former.Published.LSN, in.deadLetter.LSN)
	if last < max(in.confirmed, in.recorded) {
		return nil
	}

	_, publication, _ := strings.Cut(in.stored.OtherStream, " ")
	same, err := r.handover.SameInserts(ctx, publication, last)
	if same {
		in.stored = former
	}

	return err
}

// settleList settles published rows and returns those that are locked or not visible yet. With keep, it
// handles only the polled ones among them.
func (r *resumer) settleList(ctx context.Context, resume *resumeState, rows, polled []checkpoint.Pending) (locked []checkpoint.Pending, err error) {
	if len(rows) == 0 {
		return nil, nil
	}

	if !r.env.settles() {
		if r.slot.Copying { // a handover marks its rows even with keep
			locked = polled
		}
		return locked, r.handover.RemoveFromSnapshot(ctx, polled)
	}

	settler := settle.NewSettler(r.sql, r.env.outbox.SettleTarget(r.env.info), nil)
	var outcomes []settle.Outcome
	for part := range slices.Chunk(rows, settleBatch) {
		limited, done := postgres.WithTimeout(ctx)
		outcomes, err = settler.Settle(limited, part, outcomes[:0])
		done()
		if err != nil {
			return nil, err
		}

		r.memory.Outcomes.WarnIfMatchedByID(resume.reusableIDs, part, outcomes)
		for i, outcome := range outcomes {
			awaited := outcome == settle.Invisible && resume.awaitsCommits
			if outcome == settle.Locked || awaited {
				locked = append(locked, part[i])
			}
		}
	}

	if len(locked) > lockedLimit {
		if err := r.env.deps.Guarantee.ForgetLocked(len(locked)); err != nil {
			return nil, err
		}
		locked = nil
	}

	return locked, nil
}
