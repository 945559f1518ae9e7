package audit

import (
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/postgres/state"
)

func TestDecideMarks(t *testing.T) {
	early := time.Unix(100, 0)
	late := time.Unix(200, 0)
	marked := func(since time.Time) state.Settings {
		return state.Settings{AfterPublish: "mark", Marking: state.Marking{Since: since}}
	}

	kept := state.Settings{AfterPublish: "keep"}
	for name, c := range map[string]struct {
		own    checkpoint.AfterPublish
		stored []state.Settings
		hidden bool // the settings have no published_at
		want   marks
	}{
		"mark, nothing stored":         {own: checkpoint.Mark, stored: []state.Settings{{}}},
		"keep, nothing stored":         {own: checkpoint.Keep, stored: []state.Settings{{}}, want: marks{keeps: true}},
		"the change is in progress":    {own: checkpoint.Mark, stored: []state.Settings{kept}, want: marks{keeps: true}},
		"one shard has completed it":   {own: checkpoint.Mark, stored: []state.Settings{marked(early), kept}, want: marks{keeps: true, since: early}},
		"all shards have":              {own: checkpoint.Mark, stored: []state.Settings{marked(late), marked(early)}, want: marks{since: late}},
		"outdated settings":            {own: checkpoint.Keep, stored: []state.Settings{marked(early)}, want: marks{since: early}},
		"outdated, without the column": {own: checkpoint.Keep, stored: []state.Settings{marked(early)}, hidden: true, want: marks{keeps: true, since: early}},
	} {
		if got := decideMarks(c.own, c.stored, !c.hidden); got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}
