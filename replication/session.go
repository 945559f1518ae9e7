package replication

import (
	"context"
	"sync"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/delivery"
	"walrelay/internal/panics"
	"walrelay/outbox"
	"walrelay/postgres/settle"
	"walrelay/postgres/table"
	"walrelay/replication/reconcile"
	"walrelay/replication/reread"
	"walrelay/replication/slotlifecycle"
)

// session is one attempt to stream. It holds what its two goroutines share, and is never reused after an error.
type session struct {
	env      *env
	control  *control
	tracker  *checkpoint.Tracker
	approval *approval
	observed *observed
	resume   *resumeState           // which rows of the stream are on Kafka
	overlap  *slotlifecycle.Overlap // which were polled
	ids      *reusedIDs             // nil unless row ids are reusable

	stream *stream
	settle *settleLoop
}

// run runs the stream and settle goroutines until either ends. A failure of the settle goroutine
// interrupts the stream, which sends a last status update before it returns.
func (s *session) run(stopCtx, abortCtx context.Context) error {
	link := s.stream.link
	defer context.AfterFunc(abortCtx, func() {
		link.wire.Close()
		s.control.fail(abortCtx.Err()) // the stream may be waiting instead of reading
	})()
	defer context.AfterFunc(stopCtx, s.control.interrupt)()
	defer s.stream.lookup.Close()
	defer s.stream.retry.start()()

	stopSettling := inBackground(abortCtx, func(ctx context.Context) {
		if err := panics.Guard(ctx, s.settle.run); err != nil && ctx.Err() == nil {
			s.control.fail(err)
		}
	})
	err := panics.Guard(abortCtx, s.stream.run)
	stopSettling()

	if err == nil && !s.control.failed() {
		limited, done := context.WithTimeout(abortCtx, finishTimeout)
		defer done()
		if err := s.settle.ledger.storeProgress(limited, s.settle.sql); err != nil { // not fatal: the slot has the position too, unless PostgreSQL crashes
			s.env.log.Info("could not store the final progress", "error", err)
		}
	}

	link.releaseWalsender(abortCtx, s.settle.sql)
	return err
}

// inBackground runs f on another goroutine. stop cancels its context and waits for it to return.
func inBackground(ctx context.Context, f func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var group sync.WaitGroup
	group.Go(func() { panics.Run(ctx, f) })
	return func() {
		cancel()
		group.Wait()
	}
}

// newSession assembles a session, which is then ready for START_REPLICATION.
func (o *Opening) newSession(stopCtx, abortCtx context.Context) (s *session, err error) {
	e := o.env
	s = &session{env: e, control: newControl(stopCtx, abortCtx, o.repl.Conn()), observed: new(observed), resume: o.resume}
	if e.info.Model.ReusableIDs() {
		s.ids = &reusedIDs{outbox: e.outbox, info: &e.info, log: e.log}
	}

	opts := checkpoint.Options{Rows: windowRows, Start: e.origin.confirmed, Settles: e.settles(), StartPosition: s.resume.settled, Strict: e.listsSettledRows()}
	if e.defersSettling() {
		opts.Rows = min(max(o.src.opts.MaxUnsettled, windowRows), checkpoint.MaxRows)
		opts.Window = windowRows
	}
	s.tracker = checkpoint.NewTracker(opts)
	if err := s.tracker.AddRecovered(o.resume.record.Unsettled); err != nil {
		return nil, err
	}
	s.approval = newApproval(s.tracker)

	producer := newProducer(e, s.control, s.tracker, s.resume, o.src.opts.Memory.Isolation)
	link := &link{
		env: e, control: s.control, tracker: s.tracker, approval: s.approval, room: s.tracker.NewWaiter(),
		producer: producer, status: &o.src.status, timeout: o.src.timeout.value,
	}
	lookup := reread.NewLookup(abortCtx, o.rereadTable(), e.connectSameServer, link.resumeReading)
	s.overlap, err = o.handover.Complete(lookup)
	if err != nil {
		return nil, err
	}

	e.deps.DeadLetters.WarnIfOmitted(e.origin.confirmed, o.slot.Replays)
	if err := s.ids.observe(stopCtx, o.sql); err != nil {
		return nil, err
	}

	sampler, sampleCheck := reread.NewSampler(o.rereadTable(), o.src.rereading)
	s.stream = o.newStream(s, link, lookup, sampler)
	s.settle = o.newSettleLoop(s, sampleCheck)
	return s, nil
}

func (o *Opening) newStream(s *session, link *link, lookup *reread.Lookup, sampler reread.Sampler) *stream {
	e := o.env
	src := o.src
	lifecycle := src.opts.Lifecycle
	producer := link.producer
	d := o.newDecoder()

	history := &history{env: e, resume: s.resume, overlap: s.overlap, discarded: src.discarded, deletes: lifecycle.Deletes, lookup: lookup}
	first := txn{position: outbox.Position{Timeline: o.slot.Moves.Timeline(e.origin.timeline)}}
	txns := &txnReader{env: e, tracker: s.tracker, link: link, history: history, decoder: d, current: first}
	end := &shutdown{
		env: e, control: s.control, tracker: s.tracker, approval: s.approval, link: link, txns: txns, window: producer.window,
		skipper: lifecycle.Skipper, protocol: &src.protocol, beforeStop: src.opts.BeforeStop, settleTimeout: src.opts.SettleTimeout,
	}
	ignored := &ignoredRows{
		env: e, decoder: d, resume: s.resume, link: link, lookup: lookup, rows: src.opts.Memory.Ignored, until: &src.ignoredUntil, logged: &src.logged,
	}
	rows := &rowPath{
		env: e, tracker: s.tracker, observed: s.observed, ids: s.ids, link: link, producer: producer, lookup: lookup, shutdown: end, logged: &src.logged,
		decoder: d, txns: txns, history: history, ignored: ignored, sampler: sampler,
		outdated: reread.NewOutdated(lookup, d.TextRecord), drafts: reread.NewDrafts(lookup, src.rereading, src.opts.HeldBytes/2),
	}
	retry := &backgroundRetry{env: e, control: s.control, link: link, producer: producer, work: e.deps.DeadLetters.Diversion.BackgroundRetry}

	e.deps.DeadLetters.Buffer.SetRowEncoder(d.TextRecord)
	producer.window.EnableResend(delivery.ResendOptions{CheckLease: link.checkLease, EncodeRow: d.TextRecord})
	return &stream{
		env: e, control: s.control, tracker: s.tracker, lifecycle: lifecycle, overlap: s.overlap, rereading: src.rereading,
		producer: producer, link: link, lookup: lookup, txns: txns, shutdown: end, rows: rows, retry: retry,
	}
}

// newSettleLoop hands the SQL connection and the slot's watcher over to the settle goroutine.
func (o *Opening) newSettleLoop(s *session, sample reread.SampleCheck) *settleLoop {
	e := o.env
	src := o.src
	memory := src.opts.Memory
	distance := &distance{env: e}
	requests := new(reconcile.Requests)

	marker := &marker{
		env: e, sql: o.sql, tracker: s.tracker, observed: s.observed, resume: s.resume, ids: s.ids, distance: distance,
		deletes: src.opts.Lifecycle.Deletes, handler: memory.Outcomes,
		settler: settle.NewSettler(o.sql, e.outbox.SettleTarget(e.info), e.deps.DeadLetters.Buffer), backoff: retryMin,
	}
	ledger := &ledger{
		env: e, sql: o.sql, control: s.control, tracker: s.tracker, approval: s.approval, resume: s.resume, overlap: s.overlap, distance: distance,
		lifecycle: src.opts.Lifecycle, watcher: o.watcher, process: memory.Leadership.Process(), habit: o.habit, ignored: memory.Ignored,
		progress: newProgress(e.deps.Guarantee),
	}
	watch := &serverWatch{
		env: e, sql: o.sql, control: s.control, tracker: s.tracker, approval: s.approval, observed: s.observed, overlap: s.overlap, ids: s.ids,
		watcher: o.watcher, notified: &o.notified, unclaimed: s.resume.unclaimed, habit: o.habit, sample: sample, sharedIDs: &src.sharedIDs,
		scans: &src.scans, requests: requests,
	}
	return &settleLoop{
		sql: o.sql, approval: s.approval, work: s.tracker.NewWaiter(), distance: distance,
		marker: marker, ledger: ledger, watch: watch, scan: o.newScan(s, requests),
	}
}

// newScan returns the scan that runs in the background of the session, or nil.
func (o *Opening) newScan(s *session, requests *reconcile.Requests) func(context.Context) {
	e := o.env
	options := reconcile.Options{
		Outbox: e.outbox, Info: e.info, Log: e.log, Connect: e.connectSameServer, Tracker: s.tracker, Memory: &o.src.scans, Requests: requests,
	}

	// After a failover, the slot may be past a dead-lettered row whose dead letter never
	// reached the standby, so the row is pending again. Without walrelay_state nothing else
	// detects that, so one pass runs even if the scan is disabled.
	needsPass := e.origin.timeline > 1 && e.admission.LacksState()
	switch interval := o.src.opts.Sweep; {
	case e.admission.LeavingKeep:
		kept := reconcile.NewKeptMarker(options, o.src.opts.Lifecycle, e.origin.pid)
		return func(ctx context.Context) {
			if kept.Run(ctx) {
				s.control.requestRestart(delivery.ErrKeptRowsMarked)
			}
		}
	case e.settles() && (interval > 0 || needsPass):
		return reconcile.NewSweep(options, interval).Run
	}
	return nil
}

func (o *Opening) newDecoder() *decoder.Decoder {
	e := o.env
	d := decoder.New(e.outbox.Table, e.outbox.Columns, e.deps.RowLimit)
	d.Read(e.info.Model.DecoderOptions)

	if p := o.slot.Publication; p.TableOID == e.info.TableOID {
		d.AcceptFormerNames(p.TableOID, p.TableSince, e.origin.walEnd)
		d.RequireOID(e.outbox.OID != 0)
	}

	d.Expect(e.info.Columns)
	d.AcceptOutdated(e.info.Columns)
	d.In(e.info.Definition.Zone)

	if prefix := e.outbox.MessagePrefix; prefix != "" {
		d.ReadMessages(prefix, e.info.Columns, table.MessageIDLimit(e.info.Model.Keys.SecondaryKey))
		d.SetMessageOptions(o.slot.Messages)
	}

	return d
}
