package monitor

import (
	"fmt"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

func TestChooseLag(t *testing.T) {
	const s = time.Second
	for name, c := range map[string]struct {
		inputs lagInputs
		want   string
	}{
		"nothing shows the backlog": {lagInputs{inFlight: waiting{3, 9 * s}}, "unknown"},
		"drained":                   {lagInputs{source: drained}, "0 for 0s"},
		"empty table":               {lagInputs{source: inTable, inFlight: waiting{3, s}}, "0 for 0s"},
		"pending rows":              {lagInputs{source: inTable, table: waiting{7, 5 * s}, dated: true}, "7 for 5s"},
		"new rows":                  {lagInputs{source: inTable, table: waiting{7, 0}, dated: true}, "7 for 0s"},
		"rows from before the start": {
			lagInputs{source: inTable, table: waiting{7, 5 * s}, inFlight: waiting{7, 5 * s}, watched: true}, "7 of unknown age"},
		"the first row is updated":  {lagInputs{source: inTable, table: waiting{7, 0}, firstFor: 40 * s}, "7 for 40s"},
		"the search skips old rows": {lagInputs{source: inTable, partial: true, inFlight: waiting{3, s}, watched: true}, "3 for 1s"},
		"deleted rows wait":         {lagInputs{source: inTable, inFlight: waiting{3, 20 * s}}, "3 for 20s"},

		"in flight":                  {lagInputs{source: inStream, inFlight: waiting{3, 0}, watched: true}, "3 for 0s"},
		"in flight, after the start": {lagInputs{source: inStream, inFlight: waiting{3, 0}}, "3 of unknown age"},
		"in flight, for long":        {lagInputs{source: inStream, inFlight: waiting{3, s}, firstFor: 15 * s}, "3 for 15s"},

		"locked":                 {lagInputs{source: unreadable, watched: true}, "unknown"},
		"locked, with a backlog": {lagInputs{source: unreadable, stuck: waiting{5000, time.Hour}, inFlight: waiting{3, s}}, "5000 for 1h0m0s"},

		"messages in flight":             {lagInputs{source: inTable, walOnly: true, streaming: true, inFlight: waiting{3, s}, watched: true}, "3 for 1s"},
		"the slot lags":                  {lagInputs{source: drained, walOnly: true, unpublished: time.Minute}, "unknown"},
		"the slot is unknown":            {lagInputs{source: drained, walOnly: true, slotUnknown: true}, "unknown"},
		"the slot lags, and events wait": {lagInputs{source: inStream, walOnly: true, inFlight: waiting{3, s}, unpublished: time.Minute}, "3 for 1m0s"},
		"the slot lags, but rows show":   {lagInputs{source: inTable, unpublished: time.Minute}, "0 for 0s"},
	} {
		w, counted, dated := chooseLag(c.inputs)
		got := fmt.Sprintf("%d for %v", w.events, w.age)
		switch {
		case !counted:
			got = "unknown"
		case !dated:
			got = fmt.Sprintf("%d of unknown age", w.events)
		}
		if got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

func TestUnknownLagIsNotReportedAsZero(t *testing.T) {
	s := sample{At: time.Now(), Counted: true, Undated: true, Pending: 5}
	metrics := make(chan prometheus.Metric, 100)
	exported := map[*prometheus.Desc]bool{}
	emitter(metrics).sample(&s, 0)
	close(metrics)

	for metric := range metrics {
		exported[metric.Desc()] = true
	}
	if exported[lagDesc] || !exported[pendingDesc] {
		t.Errorf("outbox_lag_seconds is exported: %v; outbox_pending: %v", exported[lagDesc], exported[pendingDesc])
	}
	if w := s.backlog(0); w.Oldest != nil || w.Pending != nil {
		t.Errorf("the status has %+v", w)
	}
}

func TestLeaderInfersABacklogThatCannotBeRead(t *testing.T) {
	db := sampler{last: sample{At: time.Now(), Counted: true, Pending: 5000, Oldest: time.Hour}, lastProgress: Progress{Leader: true}}
	for name, c := range map[string]struct {
		now  Snapshot
		want time.Duration // 0 if unknown
	}{
		"nothing was published": {Snapshot{Progress: Progress{Leader: true}}, time.Hour + time.Minute},
		"rows were published":   {Snapshot{Progress: Progress{Leader: true, Published: 1}}, 0},
		"standby":               {Snapshot{Standby: true}, 0},
	} {
		f := db.knownInputs(&sample{At: db.last.At.Add(time.Minute)}, c.now)
		f.source = unreadable
		if w, _, dated := chooseLag(f); w.age != c.want || dated != (c.want > 0) {
			t.Errorf("%s: got %v, known: %v", name, w.age, dated)
		}
	}
}
