package state

import (
	"reflect"
	"slices"
	"time"

	"walrelay/postgres/table"
)

// maxPeriods limits Leaders.Earlier, which every session reads.
const maxPeriods = 50

// Replace makes p the current profile. now is the server's time, and final is Period.Final.
func (l *Leaders) Replace(p table.Profile, now time.Time, final bool) {
	l.Earlier = slices.Clone(l.Earlier)
	if n := len(l.Earlier); l.Changes.Announced && n > 0 { // the previous leader may have published until now
		l.Earlier[n-1].Until = now
		l.Changes.Topics = now
	}
	l.Changes.Announced = false

	if l.Current.Variables != nil && !reflect.DeepEqual(l.Current, p) {
		l.Earlier = append(l.Earlier, Period{Profile: l.Current, Until: now, Final: final})
		l.Earlier = l.Earlier[max(0, len(l.Earlier)-maxPeriods):]
		if !l.Current.SameTopics(p) {
			l.Changes.Topics = now
		}
	}
	l.Current = p
}

// Span is a period by the server's clock. From is zero if it has no known start, and Until if it has not ended.
type Span struct{ From, Until time.Time }

// Spans are periods in no particular order, which may overlap.
type Spans []Span

// Overlap reports whether a span includes any time between from and to.
func (all Spans) Overlap(from, to time.Time) bool {
	return slices.ContainsFunc(all, func(s Span) bool { return !to.Before(s.From) && (s.Until.IsZero() || !from.After(s.Until)) })
}

// Era is a period in which the leaders of a shard had the same settings.
type Era struct {
	table.Profile
	Span
}

// Eras are in no particular order. Those of different shards overlap.
type Eras []Era

// ErasOf returns the eras of all shards.
func ErasOf(shards []Record) (eras Eras) {
	for _, r := range shards {
		var from time.Time
		for i, p := range r.Earlier {
			span := Span{From: from, Until: p.Until}
			if r.Changes.Announced && i == len(r.Earlier)-1 {
				span.Until = r.Now
			}
			eras = append(eras, Era{p.Profile, span})
			from = p.Until
		}

		if r.Current.Variables != nil {
			eras = append(eras, Era{r.Current, Span{From: from}})
		}
	}
	return eras
}

// OtherTopics returns the periods in which a leader had other topics or another format than own.
func (all Eras) OtherTopics(own table.Profile) (spans Spans) {
	for _, era := range all {
		if !own.SameTopics(era.Profile) {
			spans = append(spans, era.Span)
		}
	}
	return spans
}
