package monitor

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"time"

	"walrelay/postgres"
	"walrelay/relay/monitor/probe"
)

const filterRemedy = "if those rows are events, correct or remove the row filter; walrelay doctor prints the statement"

// filterSearch finds out whether the publication's row filter excludes all new rows. Neither a stream nor a poll sees those.
type filterSearch struct {
	checked time.Time
	filter  string
	since   uint32 // rows of this transaction id and later ones are new; 0 before the first check
	events  int64  // Progress.Published at that time

	excludesAll bool
	warned      bool
}

// observe takes the rows that were written since s.since, and the number of events that the relay has published.
func (s *filterSearch) observe(rows probe.Filtered, events int64) {
	matches := rows.Matching > 0 || events != s.events // the relay may have deleted those rows
	s.excludesAll = s.since != 0 && !matches && rows.Excluded > 0
	if s.since == 0 || matches {
		s.since = rows.NextXID
		s.events = events
	}
}

// searchFiltered runs the check if it is due. It fails only if the connection is unusable.
func (smp *sampler) searchFiltered(ctx context.Context, s *sample, snap Snapshot) error {
	c := &smp.filtered
	info := cmp.Or(snap.Table, &smp.server)
	filter := info.Definition.PublicationFilter
	if snap.streaming() && smp.outbox.Shard.Whole() && snap.Slot.Slot { // smp.server can be minutes old
		filter = snap.Slot.RowFilter
	}
	if filter != c.filter || !snap.Progress.Leader {
		*c = filterSearch{filter: filter, warned: c.warned && filter == c.filter}
	}

	if filter != "" && snap.Progress.Leader && s.At.Sub(c.checked) >= searchInterval {
		c.checked = s.At
		rows, err := probe.ReadFiltered(ctx, smp.conn, &smp.outbox, *info, filter, c.since)
		if err == nil {
			c.observe(rows, smp.snapshot().Progress.Published)
		} else if !postgres.IsRefused(smp.conn, err) {
			return err
		}
	}

	if c.excludesAll {
		s.ExcludingFilter = filter
	}
	return nil
}

// excludingFilter returns the row filter if it excludes all new rows, and no event is recent. Most filters exclude some on purpose.
func (m *Monitor) excludingFilter(s *sample) string {
	if time.Since(m.stall.lastAcked()) < stalledAfter {
		return ""
	}
	return s.ExcludingFilter
}

// warnOfFilter logs the result of excludingFilter, once for each filter.
func (smp *sampler) warnOfFilter(log *slog.Logger, filter string) {
	if filter != "" && !smp.filtered.warned {
		smp.filtered.warned = true
		log.Warn("the publication's row filter matches none of the new rows", "table", smp.outbox.Table.String(), "filter", filter, "remedy", filterRemedy)
	}
}

func (m *Monitor) filterToDo(s *sample) []ToDo {
	filter := m.excludingFilter(s)
	if filter == "" {
		return nil
	}
	return []ToDo{{fmt.Sprintf("The publication's row filter matches none of the new rows, so they are not published: %s", filter), filterRemedy}}
}
