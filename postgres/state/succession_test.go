package state

import (
	"reflect"
	"testing"
	"time"

	"walrelay/checkpoint"
)

func TestSucceeding(t *testing.T) {
	keep := Settings{AfterPublish: "keep"}
	mark := Settings{AfterPublish: "mark"}
	now := time.Unix(300, 0)
	own := Marking{Changed: now}
	left := Marking{Since: time.Unix(200, 0), Changed: time.Unix(100, 0)}
	for name, c := range map[string]struct {
		last, next Settings
		leavesKeep bool
		want       Settings
	}{
		"first start":            {next: keep, want: keep},
		"keep continues":         {last: keep, next: keep, want: keep},
		"leaving keep":           {last: keep, next: mark, leavesKeep: true, want: Settings{AfterPublish: "keep", Marking: own}},
		"rollback while leaving": {last: Settings{AfterPublish: "keep", Marking: own}, next: keep, want: Settings{AfterPublish: "keep", Marking: own}},
		"return to keep":         {last: mark, next: keep, want: Settings{AfterPublish: "keep", Marking: own}},
		"keep after delete":      {last: Settings{AfterPublish: "delete"}, next: keep, want: keep},
		"the time is retained":   {last: Settings{AfterPublish: "mark", Marking: left}, next: mark, want: Settings{AfterPublish: "mark", Marking: left}},
	} {
		if got := c.next.Succeeding(c.last, c.leavesKeep, now); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: got %#v, want %#v", name, got, c.want)
		}
	}
}

func TestTableShows(t *testing.T) {
	for name, c := range map[string]struct {
		after               checkpoint.AfterPublish
		storedKeep, deletes bool
		want                Shows
	}{
		"mark":                  {after: checkpoint.Mark, want: ShowsAll},
		"delete":                {after: checkpoint.Delete, want: ShowsAll},
		"application deletes":   {after: checkpoint.Mark, deletes: true, want: ShowsSome},
		"keep":                  {after: checkpoint.Keep, want: ShowsNothing},
		"leaving keep":          {after: checkpoint.Mark, storedKeep: true, want: ShowsNothing},
		"leaving, with deletes": {after: checkpoint.Mark, storedKeep: true, deletes: true, want: ShowsNothing},
	} {
		if got := TableShows(c.after, c.storedKeep, c.deletes); got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}
