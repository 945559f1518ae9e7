package delivery

import (
	"log/slog"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/postgres/settle"
	"walrelay/postgres/table"
)

func TestAdmitForgetsThePreviousSession(t *testing.T) {
	deadLetters := NewDeadLetters(prometheus.NewRegistry(), slog.New(slog.DiscardHandler), settle.NewDeadLetterBuffer(true), oneTopic{})
	s := &Shared{Tables: NoTables{}, Guarantee: AtLeastOnce{}, DeadLetters: deadLetters}
	row := checkpoint.Row{RowID: 1, EventID: outbox.EventID{1}}
	at := outbox.Position{LSN: 100}

	s.session.admission.Store(&Admission{ShardedByAggregateID: true})
	s.SetStreamStart(StreamStart{Copying: true, Replays: true})
	deadLetters.Diversion.Begin(true)
	deadLetters.Load(settle.DeadLetterColumns{}, settle.BlockedKeys{}, Known{Unblocking: map[checkpoint.Row]outbox.Position{row: at}})

	expect := func(want bool) {
		t.Helper()
		for name, got := range map[string]bool{
			"sharded by aggregate id": s.shardedByAggregateID(),
			"copying":                 s.Copying(),
			"no background retry":     !s.AllowsBackgroundRetry(),
			"covers the dead letter":  deadLetters.Covers(row, at, time.Time{}),
		} {
			if got != want {
				t.Errorf("%s: got %t, want %t", name, got, want)
			}
		}
	}

	expect(true)
	if _, err := s.Admit(t.Context(), nil, table.Info{}); err != nil {
		t.Fatal(err)
	}
	expect(false)
}
