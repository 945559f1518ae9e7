package audit

import (
	"reflect"
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/cmd/walrelay/internal/reader"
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
		if got := decideMarks(c.own, c.stored, !c.hidden); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}

func TestRerouted(t *testing.T) {
	m := marks{otherTopics: state.Spans{{From: time.UnixMicro(100), Until: time.UnixMicro(200)}}}
	for name, c := range map[string]struct {
		created, marked int64
		want            bool
	}{
		"marked before":                 {10, 20, false},
		"marked meanwhile":              {10, 150, true},
		"created meanwhile, sent later": {150, 250, false},
		"no mark, created before":       {10, reader.NoTime, true},
		"no mark, created later":        {250, reader.NoTime, false},
		"no time":                       {reader.NoTime, reader.NoTime, true},
	} {
		if got := m.rerouted(&reader.Row{At: c.created, PublishedAt: c.marked}); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestReroutedEventsFailAnAuditWithOtherSettings(t *testing.T) {
	r := Report{rerouted: 1}
	r.Found = 1
	for warning, want := range map[string]bool{"": true, "ROUTER_TOPIC_MAP is unset": false} {
		if got := (auditOutput{}).passes(&r, warning); got != want {
			t.Errorf("with the warning %q: got %t, want %t", warning, got, want)
		}
	}
}
