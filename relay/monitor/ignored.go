package monitor

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"time"

	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/table"
	"walrelay/relay/monitor/probe"
)

// RowsIgnored begins the ToDo for new rows that are not pending.
const RowsIgnored = "New rows are ignored, because they are not pending"

const (
	searchInterval = 30 * time.Second
	scanTime       = time.Second // that one check may spend on reading the whole table
)

// ignoredSearch finds ignored rows if no stream counts them, by comparing the newest rows of two checks. The relay's own
// marks look the same, so it counts only while the relay marks nothing.
type ignoredSearch struct {
	checked time.Time
	session time.Time // of that check

	newest   probe.Newest // the reference for the next check
	progress Progress     // before that query; zero if the next check cannot be compared with it
	credit   int64        // rows that the relay had read by then, and whose inserts the statistics may have lacked
	quiet    time.Time    // of the last check that left no insert unexplained

	page    int64 // where the scan of the whole table continues
	scanned int64 // pages, since the reference was set

	warnedZeroTime bool
}

// due reports whether to check now. A stream that counts needs only one check, for the zero times that precede it.
func (s *ignoredSearch) due(now time.Time, p Progress, streamCounts bool) bool {
	switch {
	case !p.Leader || p.Paused:
		return false
	case streamCounts:
		return s.checked.IsZero()
	}
	return !p.Since.Equal(s.session) || now.Sub(s.checked) >= searchInterval
}

// markedNothing reports whether one session has been the leader from before until after, and has marked no row. A mark
// commits before it is counted, so no row may be on its way to one.
func markedNothing(before, after Progress) bool {
	sameSession := before.Leader && after.Leader && !after.Paused && before.Since.Equal(after.Since)
	return sameSession && before.Received == after.Received && before.Settled == after.Settled && after.Counts == delivery.Counts{}
}

// compare returns the number of rows that were ignored since the last check. before and after enclose the query for newest.
func (s *ignoredSearch) compare(newest probe.Newest, before, after Progress) (rows int) {
	if markedNothing(s.progress, after) {
		// An update can move a published row to the last pages, where it looks new. The statistics
		// can be late, so the reference stays until they show an insert.
		inserts := int(newest.InsertsSince(s.newest))
		if inserts == 0 {
			s.newest.ZeroTime = newest.ZeroTime
			return 0
		}
		rows = max(0, min(newest.AddedSince(s.newest), inserts)) // the statistics may have been reset
	}

	s.credit = 0
	if s.progress.Leader {
		s.credit = max(0, int64(after.Received-s.progress.Received)-newest.InsertsSince(s.newest))
	}

	s.newest = newest
	s.progress = before
	s.scanned = 0
	return rows
}

// needsScan reports whether rows were committed that the relay has not read, and that are not among the newest.
func (s *ignoredSearch) needsScan(newest probe.Newest, after Progress) bool {
	unexplained := newest.InsertsSince(s.newest) > s.credit && newest.Committed != s.newest.Committed
	return markedNothing(s.progress, after) && unexplained && newest.AddedSince(s.newest) == 0
}

// scanForIgnored looks for new rows in the space that vacuum has freed, and adds them to newest. If it runs out of time,
// done is false, and the next check continues.
func (smp *sampler) scanForIgnored(ctx context.Context, info *table.Info, newest *probe.Newest) (done bool, err error) {
	c := &smp.ignored
	pages := newest.ChangedPages(c.newest)
	for began := time.Now(); c.scanned < pages; c.scanned += probe.ScanPages {
		if time.Since(began) > scanTime {
			return false, nil
		}
		if c.page >= pages {
			c.page = 0
		}

		if err := probe.ScanNewest(ctx, smp.conn, &smp.outbox, *info, newest, c.newest, c.page); err != nil {
			return false, err
		}
		if newest.AddedSince(c.newest) > 0 { // the next rows will be nearby
			break
		}
		c.page += probe.ScanPages
	}
	return true, nil
}

// searchIgnored runs the check if it is due. It fails only if the connection is unusable.
func (smp *sampler) searchIgnored(ctx context.Context, s *sample, snap Snapshot) error {
	c := &smp.ignored
	info := cmp.Or(snap.Table, &smp.server) // only the session notices a new row filter at once
	streamCounts := snap.streaming() && !info.MarkMovesRows
	if !c.due(s.At, snap.Progress, streamCounts) {
		return nil
	}

	interval := s.At.Sub(c.checked)
	c.checked = s.At
	c.session = snap.Progress.Since
	err := smp.checkNewest(ctx, info, snap.Progress, interval)
	if s.LeavingKeep { // Progress omits the marks of the rows that keep has published
		c.progress = Progress{}
	}
	if postgres.IsRefused(smp.conn, err) {
		return nil // the search for the backlog reports an unreadable table
	}
	return err
}

// checkNewest counts the rows that were ignored since the last check, and protects them from retention.
func (smp *sampler) checkNewest(ctx context.Context, info *table.Info, before Progress, interval time.Duration) error {
	c := &smp.ignored
	reference := c.newest
	newest, err := probe.ReadNewest(ctx, smp.conn, &smp.outbox, *info, reference)
	if err != nil {
		return err
	}

	if c.needsScan(newest, smp.snapshot().Progress) {
		if done, err := smp.scanForIgnored(ctx, info, &newest); !done {
			return err
		}
	}

	// The check sees only some of the rows, and none from the intervals in which the loss begins and ends.
	margin := c.checked.Sub(c.quiet) + interval
	c.quiet = c.checked
	rows := c.compare(newest, before, smp.snapshot().Progress)
	if rows == 0 {
		return nil
	}

	smp.ignoredRows.Count(rows, &info.Model)
	smp.ignoredRows.Keep(newest.UnsentSince(reference, margin))
	if !smp.readable.state {
		return nil
	}
	return smp.ignoredRows.Store(ctx, smp.conn, *info)
}

// warnOfZeroTime logs once that the newest rows include one with a zero time. That needs no comparison, so it also
// finds such rows among published ones.
func (smp *sampler) warnOfZeroTime(log *slog.Logger) {
	if c := &smp.ignored; c.newest.ZeroTime && !c.warnedZeroTime {
		c.warnedZeroTime = true
		smp.outbox.WarnOfZeroTime(log, smp.server)
	}
}

// ignoredToDo reports the rows that were ignored after the last event, unless that is recent, because some services insert
// such rows on purpose among their events.
func (m *Monitor) ignoredToDo(snap Snapshot, s *sample) []ToDo {
	rows := int64(snap.Progress.Ignored) - m.ignoredAtAck.Load()
	if rows <= 0 || snap.Standby || time.Since(m.stall.lastAcked()) < stalledAfter {
		return nil
	}

	text := fmt.Sprintf("%s: %d so far, and nothing has been published since. A row is pending if %s", RowsIgnored, rows, s.PendingIf)
	return []ToDo{{text, table.IgnoredRemedy}}
}
