package replication

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/settle"
	"walrelay/replication/slotlifecycle"
)

const (
	settleBatch = 4000 // rows per statement

	// settleInterval is the time between two batches while events flow steadily. A batch costs PostgreSQL two
	// statements and a WAL flush, however few rows it has. It also records the published position, so the
	// interval and Kafka's response time together bound the duplicates after a crash, which are documented as 100 ms.
	settleInterval = 80 * time.Millisecond

	// settlePause lets acknowledged rows accumulate. Settling does not affect latency, and one
	// statement per event would cost the database more than the inserts do.
	settlePause = 20 * time.Millisecond

	// Backoff for rows that could not be settled because they are locked or not visible yet.
	retryMin = time.Millisecond
	retryMax = 500 * time.Millisecond
)

// marker decides when and how the acknowledged rows are marked or deleted. It goes through the tracker's unsettled rows in
// batches, so that locked rows do not hold up those after them. Such a pass begins again after each wait.
type marker struct {
	env      *env
	sql      *pgx.Conn
	tracker  *checkpoint.Tracker
	observed *observed
	resume   *resumeState
	ids      *reusedIDs
	distance *distance
	deletes  *slotlifecycle.Deletes
	handler  *delivery.Outcomes

	settler  *settle.Settler
	batch    []checkpoint.Pending
	outcomes []settle.Outcome // of batch

	nextBatch time.Time // earliest start of a batch that is not full, or the rows acknowledged during one statement would start the next at once
	grown     int       // rows of the next batch on a distant server

	after    uint64        // the last token that this pass has visited
	leftRows bool          // it could not settle some rows
	backoff  time.Duration // the wait before those are tried again
}

// next returns the next batch of this pass, which is valid until the next call.
func (m *marker) next() []checkpoint.Pending {
	m.batch = m.tracker.PendingAfter(m.batch[:0], m.after, max(m.env.fullBatch, m.grown))
	return m.batch
}

// due returns the time until these rows are settled, or never. Dead letters do not wait, because their memory
// holds back the stream.
func (m *marker) due(pending []checkpoint.Pending) time.Duration {
	if len(pending) == 0 {
		return never
	}
	if len(pending) >= m.env.fullBatch || hasDeadLetters(pending) {
		return 0
	}
	return max(0, time.Until(m.nextBatch))
}

// restart returns to the oldest unsettled row. Its result is the time until the rows that were left are due again, or never.
func (m *marker) restart() time.Duration {
	retryDue := never
	if m.leftRows {
		retryDue = m.backoff
		m.backoff = min(2*m.backoff, retryMax)
	}

	m.after = 0
	m.leftRows = false
	return retryDue
}

func (m *marker) hasFullBatch() bool { return m.tracker.Unsettled() >= m.env.fullBatch }

// pause returns settlePause, or less if the next batch is scheduled earlier.
func (m *marker) pause() time.Duration {
	if wait := time.Until(m.nextBatch); wait > 0 {
		return min(wait, settlePause)
	}
	return settlePause
}

// begin schedules the next batch. There is no wait after a full one, or the rows after a full batch of
// locked rows would never get their turn. If settling cannot be deferred, a wait would add duplicates after
// a crash, or enlarge the checkpoint records of exactly-once.
func (m *marker) begin(batch []checkpoint.Pending) {
	m.nextBatch = time.Time{}
	if len(batch) < m.env.fullBatch && m.env.defersSettling() {
		m.nextBatch = time.Now().Add(settleInterval)
	}
}

// change runs the statements of a batch. It uses nothing that the ledger does, which may be storing the progress meanwhile.
func (m *marker) change(ctx context.Context, batch []checkpoint.Pending) (err error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	began := time.Now()
	m.outcomes, err = m.settler.Settle(ctx, batch, m.outcomes[:0])
	if m.distance.slows(batch) { // the stream refills the other half of the tracker during a batch
		m.grown = min(m.distance.rowsAfter(len(batch), time.Since(began)), m.tracker.Capacity()/2)
	}
	return err
}

// complete acts on the outcomes of change.
func (m *marker) complete(ctx context.Context, batch []checkpoint.Pending) error {
	if slices.Contains(m.outcomes, settle.Removed) { // a missing row may mean that the id sequence was restarted
		if err := m.ids.observe(ctx, m.sql); err != nil {
			return err
		}
	}

	abandoned := m.abandonInvisible(batch, m.outcomes)
	settled, err := m.applyOutcomes(batch, m.outcomes)
	if err != nil {
		return err
	}

	m.after = batch[len(batch)-1].Token
	m.leftRows = m.leftRows || settled < len(batch)
	if settled > 0 {
		m.backoff = retryMin
	}
	if abandoned { // those rows must not defer the later ones of their keys
		m.settler.Reset()
		m.after = 0
	}
	return nil
}

// needsNoChange is the outcome for a row that counts as settled, although no statement has changed it.
const needsNoChange = settle.Marked

// abandonInvisible counts as settled the inherited rows whose commits PostgreSQL may have lost, and
// reports whether there were any. settleList could not tell them from locked rows, if the table or
// an earlier row of their key was locked or not visible.
func (m *marker) abandonInvisible(pending []checkpoint.Pending, outcomes []settle.Outcome) (abandoned bool) {
	if m.resume.awaitsCommits {
		return false
	}

	inherited := uint64(len(m.resume.record.Unsettled)) // they have the first tokens
	for i := 0; i < len(pending) && pending[i].Token <= inherited; i++ {
		if outcomes[i] == settle.Invisible {
			outcomes[i] = needsNoChange
			abandoned = true
		}
	}
	return abandoned
}

// applyOutcomes passes the outcomes to the tracker and returns the number of settled rows.
func (m *marker) applyOutcomes(pending []checkpoint.Pending, outcomes []settle.Outcome) (settled int, err error) {
	firstLive := m.observed.firstLive.Load()
	deleted := false
	for i, p := range pending {
		if outcomes[i] == settle.RowGone && !m.mayHaltAt(p) {
			continue
		}
		live := firstLive != 0 && p.Token >= firstLive
		if outcomes[i] == settle.Removed && m.blamesApplication(live) {
			deleted = true
			m.handler.WarnOfRemoved(p.Row) // Handle omits a row that predates the session
		}

		done, err := m.handler.Handle(p, outcomes[i], live)
		if err != nil {
			return settled, err
		}
		if !done {
			m.resolveIfDeadLettered(p)
			continue
		}

		if err := m.tracker.Settled(p.Token); err != nil {
			return settled, err
		}
		settled++
	}

	m.deletes.Observe(deleted)
	m.env.deps.Metrics.Settled.Add(settled)
	return settled, nil
}

// mayHaltAt reports whether all earlier rows are settled. The error of a halt advises advancing the slot past the row,
// which would skip those rows too, or leave them pending.
func (m *marker) mayHaltAt(p checkpoint.Pending) bool {
	if oldest, _ := m.tracker.Oldest(); oldest != p.Row {
		return false
	}
	first := m.tracker.Pending(nil, 1)
	return len(first) == 0 || first[0].Token >= p.Token
}

// blamesApplication reports whether a missing row shows that the application deletes rows. Unless the row is live, that is,
// newer than this session, an earlier session may have deleted it, or it may have vanished with its table.
func (m *marker) blamesApplication(live bool) bool {
	otherCause := m.env.deletes() || m.observed.replaced.Load()
	return live || !otherCause
}

// resolveIfDeadLettered lets the published position pass a locked row whose dead letter is written. A new session ignores
// the position of a dead letter that is older than the stored progress, so that progress has to cover it.
func (m *marker) resolveIfDeadLettered(p checkpoint.Pending) {
	if p.DeadLettered && m.env.defersSettling() && !m.env.deps.DeadLetters.Buffer.Contains(p.Row) {
		m.tracker.DeadLetterWritten(p.Token)
	}
}

func hasDeadLetters(rows []checkpoint.Pending) bool {
	return slices.ContainsFunc(rows, func(p checkpoint.Pending) bool { return p.DeadLettered })
}
