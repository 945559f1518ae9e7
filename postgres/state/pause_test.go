package state_test

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"walrelay/postgres/state"
	"walrelay/test/storetest"
)

func TestTopicsArePausedIndependently(t *testing.T) {
	r := storetest.New(t, "")
	for _, step := range []struct {
		pause       bool
		topic, want string
	}{
		{true, "orders", "orders"},
		{true, "payments", "orders payments"},
		{false, "orders", "payments"},
	} {
		storetest.Must(t, state.PauseOf(r.Outbox).Request(t.Context(), r.Conn, state.PauseRequest{Resume: !step.pause, Topics: []string{step.topic}}))
		p, err := state.PauseOf(r.Outbox).Read(t.Context(), r.Conn)
		storetest.Must(t, err)
		if got := strings.Join(slices.Sorted(maps.Keys(p.Topics)), " "); got != step.want {
			t.Errorf("after %+v, the paused topics are %q", step, got)
		}
	}
}
