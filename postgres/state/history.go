package state

import (
	"slices"
	"time"
)

// Span is a period by the server's clock. From is zero if it has no known start, and Until if it has not ended.
type Span struct{ From, Until time.Time }

// Spans are periods in no particular order, which may overlap.
type Spans []Span

// Overlap reports whether a span includes any time between from and to.
func (all Spans) Overlap(from, to time.Time) bool {
	return slices.ContainsFunc(all, func(s Span) bool { return !to.Before(s.From) && (s.Until.IsZero() || !from.After(s.Until)) })
}

// OtherTopics returns the periods in which a leader of any shard had other topics or another format than this outbox, which
// must come from setup.Routed.
func (t Table) OtherTopics(shards []Record) (spans Spans) {
	for _, r := range shards {
		if !r.Changes.Topics.IsZero() {
			spans = append(spans, Span{Until: r.Changes.Topics})
		}
		if t.ChangesTopics(r.Settings) {
			spans = append(spans, Span{From: r.Changes.Topics})
		}
	}
	return spans
}
