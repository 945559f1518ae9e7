package advice

import (
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

func TestDeleter(t *testing.T) {
	const mark, remove, keep = checkpoint.Mark, checkpoint.Delete, checkpoint.Keep
	const never, published = state.NeverPublished, state.Published
	gone := table.Writes{Inserted: 100, Deleted: 100}
	someMarked := table.Writes{Inserted: 100, Updated: 10, Deleted: 90, Live: 10}
	marked := state.Settings{AfterPublish: "mark"}
	deleted := state.Settings{AfterPublish: "delete"}
	kept := state.Settings{AfterPublish: "keep"}
	keptAgain := state.Settings{AfterPublish: "keep", Marking: state.Marking{Changed: time.Unix(1, 0)}}
	for want, cases := range map[Deleter]map[string]deleteInputs{
		NoDeleter: {
			"marked before they are deleted": {Writes: table.Writes{Inserted: 100, Updated: 100, Deleted: 100}, after: mark, history: never},
			"the relay deletes":              {Writes: gone, after: remove, history: published, last: deleted},
		},
		Application: {
			"before the first relay":      {Writes: gone, after: remove, history: never},
			"before migrate up":           {Writes: gone, after: keep},
			"keep":                        {Writes: gone, after: keep, history: published, last: kept, streamed: true},
			"observed, despite retention": {Writes: gone, after: mark, retention: true, history: published, last: marked, observed: true},
			"polling has marked nothing":  {Writes: gone, after: mark, history: published, last: marked},
		},
		ApplicationOrRelay: {
			"retention":                   {Writes: gone, after: mark, retention: true, history: published, last: marked},
			"a dry run":                   {Writes: table.Writes{Inserted: 1, Deleted: 3, Live: 1}, after: remove, history: never},
			"a discard after a reset":     {Writes: table.Writes{Deleted: 1}, after: mark, history: published, last: marked},
			"delete without state":        {Writes: gone, after: remove},
			"before a change from delete": {Writes: gone, after: mark, history: published, last: deleted},
			"after it, streaming":         {Writes: gone, after: mark, history: published, last: marked, streamed: true},
			"after it, polling":           {Writes: someMarked, after: mark, history: published, last: marked},
			"keep after retention":        {Writes: gone, after: keep, history: published, last: keptAgain},
		},
	} {
		for name, f := range cases {
			if got := f.deleter(); got != want {
				t.Errorf("%s: got %d, want %d", name, got, want)
			}
		}
	}
}
