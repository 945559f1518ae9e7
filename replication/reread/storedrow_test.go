package reread

import (
	"testing"

	"walrelay/outbox"
	"walrelay/postgres/state"
)

func TestClassifyStoredRow(t *testing.T) {
	event := func(payload string) *outbox.Event { return &outbox.Event{Payload: []byte(payload)} }
	tombstone := &outbox.Event{}
	rekeyed := &outbox.Event{Payload: []byte("{}"), AggregateID: []byte("7")}

	own := func(ev *outbox.Event) storedRow {
		return storedRow{event: ev, pending: true, sameXID: true, laterCommand: true}
	}
	savepointOrJob := func(ev *outbox.Event) storedRow { return storedRow{event: ev, pending: true, laterCommand: true} }

	prompt := circumstances{habit: state.InsertsComplete, rowLimit: 100}
	backlog := func(habit state.Habit) circumstances {
		return circumstances{backlog: true, habit: habit, rowLimit: 100}
	}
	withKey := &outbox.Event{Payload: []byte("1"), AggregateID: []byte("7")}
	completeType := circumstances{habit: state.FillsIn, typeComplete: true, rowLimit: 100}
	reread := circumstances{backlog: true, habit: state.FillsIn, typeFilledIn: true, rowLimit: 100}

	for name, c := range map[string]struct {
		streamed *outbox.Event
		stored   storedRow
		when     circumstances
		want     difference
	}{
		"unchanged":                           {event("1"), own(event("1")), prompt, rowMatches},
		"deleted":                             {event("1"), storedRow{}, reread, rowRemoved},
		"filled in":                           {event("{}"), own(event("1")), backlog(state.InsertsComplete), rowFilledIn},
		"key filled in":                       {event("{}"), own(rekeyed), prompt, rowFilledIn},
		"NULL filled in with an object":       {tombstone, own(event("{}")), prompt, rowFilledIn},
		"draft filled in with an empty text":  {event("{}"), own(event("")), prompt, rowFilledIn},
		"empty text filled in with an object": {event(""), own(event("{}")), prompt, rowFilledIn},
		"draft filled in with a tombstone":    {event("{}"), own(tombstone), reread, rowFilledIn},
		"filled in beyond the limit":          {event("{}"), storedRow{event: tombstone, large: true, sameXID: true}, prompt, rowFilledIn},
		"prompt savepoint":                    {event("0"), savepointOrJob(event("1")), prompt, rowFilledIn},
		"backlog of a complete table":         {event("0"), savepointOrJob(event("1")), backlog(state.InsertsComplete), rowEditedLater},
		"draft in a complete table":           {event("{}"), savepointOrJob(event("1")), backlog(state.InsertsComplete), rowPossiblyFilledIn},
		"key in a complete table":             {event("1"), savepointOrJob(withKey), backlog(state.InsertsComplete), rowPossiblyFilledIn},
		"edit in a complete type":             {event("{}"), savepointOrJob(event("1")), completeType, rowEditedLater},
		"own draft in a complete type":        {event("{}"), own(event("1")), completeType, rowFilledIn},
		"backlog of an unknown table":         {event("0"), savepointOrJob(event("1")), backlog(state.HabitUnknown), rowFilledIn},
		"backlog of a table that fills in":    {event("0"), savepointOrJob(event("1")), backlog(state.FillsIn), rowFilledIn},
		"first write of a transaction":        {event("0"), storedRow{event: event("1"), pending: true}, prompt, rowEditedLater},
		"after the dry run":                   {event("0"), storedRow{event: event("1"), pending: true, commandLost: true}, prompt, rowPossiblyFilledIn},
		"reread type":                         {event("0"), storedRow{event: event("1"), pending: true}, reread, rowPossiblyFilledIn},
		"edited after its mark":               {event("0"), storedRow{event: event("1"), laterCommand: true}, reread, rowEditedLater},
		"cleared to NULL":                     {event("1"), own(tombstone), prompt, rowCleared},
		"cleared to an empty text":            {event("1"), own(event("")), prompt, rowCleared},
		"cleared to an empty object":          {event("1"), own(event("{}")), prompt, rowCleared},
		"cleared to JSON's null":              {event("1"), savepointOrJob(event("null")), prompt, rowCleared},
		"first draft becomes a tombstone":     {event("{}"), own(tombstone), prompt, rowPossiblyFilledIn},
		"placeholder becomes a tombstone":     {event("0"), own(tombstone), reread, rowFilledIn},
		"draft cleared by another id":         {event("{}"), savepointOrJob(tombstone), prompt, rowCleared},
		"oversized payload cleared":           {&outbox.Event{Size: 101}, own(event("{}")), prompt, rowCleared},
		"cleared in a backlog":                {event("1"), savepointOrJob(tombstone), reread, rowCleared},
	} {
		if got := c.stored.classify(c.streamed, nil, c.when); got != c.want {
			t.Errorf("%s: got comparison %d, want %d", name, got, c.want)
		}
	}
}
