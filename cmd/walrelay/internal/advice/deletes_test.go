package advice

import (
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/postgres/state"
)

func TestDeleter(t *testing.T) {
	const mark, remove, keep = checkpoint.Mark, checkpoint.Delete, checkpoint.Keep
	const never, published = state.NeverPublished, state.Published
	gone := writeCounts{inserted: 100, deleted: 100}
	someMarked := writeCounts{inserted: 100, updated: 10, deleted: 90, live: 10}
	marked := state.Settings{AfterPublish: "mark"}
	deleted := state.Settings{AfterPublish: "delete"}
	kept := state.Settings{AfterPublish: "keep"}
	keptAgain := state.Settings{AfterPublish: "keep", Marking: state.Marking{Changed: time.Unix(1, 0)}}
	for want, cases := range map[Deleter]map[string]deleteInputs{
		NoDeleter: {
			"marked before they are deleted": {writeCounts: writeCounts{inserted: 100, updated: 100, deleted: 100}, after: mark, history: never},
			"the relay deletes":              {writeCounts: gone, after: remove, history: published, last: deleted},
		},
		Application: {
			"before the first relay":      {writeCounts: gone, after: remove, history: never},
			"before migrate up":           {writeCounts: gone, after: keep},
			"keep":                        {writeCounts: gone, after: keep, history: published, last: kept, streamed: true},
			"observed, despite retention": {writeCounts: gone, after: mark, retention: true, history: published, last: marked, observed: true},
			"polling has marked nothing":  {writeCounts: gone, after: mark, history: published, last: marked},
		},
		ApplicationOrRelay: {
			"retention":                   {writeCounts: gone, after: mark, retention: true, history: published, last: marked},
			"a dry run":                   {writeCounts: writeCounts{inserted: 1, deleted: 3, live: 1}, after: remove, history: never},
			"a discard after a reset":     {writeCounts: writeCounts{deleted: 1}, after: mark, history: published, last: marked},
			"delete without state":        {writeCounts: gone, after: remove},
			"before a change from delete": {writeCounts: gone, after: mark, history: published, last: deleted},
			"after it, streaming":         {writeCounts: gone, after: mark, history: published, last: marked, streamed: true},
			"after it, polling":           {writeCounts: someMarked, after: mark, history: published, last: marked},
			"keep after retention":        {writeCounts: gone, after: keep, history: published, last: keptAgain},
		},
	} {
		for name, f := range cases {
			if got := f.deleter(); got != want {
				t.Errorf("%s: got %d, want %d", name, got, want)
			}
		}
	}
}
