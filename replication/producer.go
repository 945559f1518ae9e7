package replication

import (
	"time"

	"walrelay/checkpoint"
	"walrelay/delivery"
)

const (
	// windowRows limits the rows in flight. A row counts until PostgreSQL records it as published.
	// The publisher limits their memory; a row above that limit is sent alone.
	windowRows = 16384

	// deadLetterCopies is how often a dead letter is in memory while it is being written.
	deadLetterCopies = 4
)

// producer sends the session's rows to Kafka, and is their delivery.Acker.
type producer struct {
	env     *env
	control *control
	tracker *checkpoint.Tracker
	resume  *resumeState
	window  *delivery.Window
	probe   latencyProbe
	wait    delivery.WaitFunc
}

func newProducer(e *env, c *control, tracker *checkpoint.Tracker, resume *resumeState, isolation *delivery.Isolation) *producer {
	p := &producer{env: e, control: c, tracker: tracker, resume: resume}
	p.window = delivery.NewWindow(e.deps, isolation, e.admission, tracker, p, func(cond func() bool, also <-chan struct{}) error { return p.wait(cond, also) })
	return p
}

// begin precedes the first row. The window calls wait if it blocks in the middle of one, which must not stall the connection.
func (p *producer) begin(wait delivery.WaitFunc) { p.wait = wait }

// hasRoom reports whether the window can take another row. If not, the stream is not read, which
// applies back-pressure to the server.
func (p *producer) hasRoom() bool {
	rows, _ := p.tracker.Available()
	return rows > 0 && deadLetterCopies*p.env.deps.DeadLetters.Buffer.Bytes()+p.window.CopiedBytes() < p.env.deps.Publisher.FreeBytes()
}

func (p *producer) produce(r *streamedRow, token uint64, committed time.Time) (rejection, err error) {
	p.probe.start(token, committed)
	return p.window.Produce(r.Event, r.ID, token)
}

// Acked records the result of a produce. It runs on the Kafka client's callback goroutine.
func (p *producer) Acked(token uint64, err error) {
	if err == nil {
		if committed, weight := p.probe.stop(token, p.tracker.InFlight() == 1); weight > 0 {
			p.env.metrics.latency.observe(p.env.clock.Since(time.Unix(0, committed)).Seconds(), weight)
		}
	}

	if p.window.Complete(token, err) != nil {
		p.control.interrupt()
	}
}

// Save fills in the checkpoint record. It runs on the goroutine that commits Kafka transactions.
func (p *producer) Save(token uint64, to *checkpoint.Record) {
	p.env.stamp(to)

	// Load these before reading the tracker, so that no row is missing from both.
	list := p.resume.inherited.Load()
	passed := p.resume.passed.Load()
	if list != nil && !list.persisted {
		to.Ahead = append(to.Ahead, list.rows...)
	}

	p.tracker.FillRecord(token, to)
	if list != nil {
		to.SetPosition(list.start(to.StreamPosition()))
	}
	if list != nil && list.persisted {
		to.Ahead = append(to.Ahead, list.rows[passed:]...)
	}
}
