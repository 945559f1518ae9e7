package replication

import (
	"testing"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/outbox"
	"walrelay/replication/reread"
)

func TestWhichReplayedRowsStayListed(t *testing.T) {
	listed := checkpoint.Row{RowID: 1}
	other := checkpoint.Row{RowID: 2}
	for name, c := range map[string]struct {
		guarantee delivery.Guarantee
		row       checkpoint.Row
		at        outbox.Position
		want      bool
	}{
		"listed":                        {delivery.ExactlyOnce{}, listed, outbox.Position{LSN: 300}, true},
		"before the published position": {delivery.AtLeastOnce{}, other, outbox.Position{LSN: 100}, true},
		"the same, in exactly-once":     {delivery.ExactlyOnce{}, other, outbox.Position{LSN: 100}, false},
		"after the published position":  {delivery.AtLeastOnce{}, other, outbox.Position{LSN: 300}, false},
	} {
		h := &history{env: &env{deps: &delivery.Deps{Guarantee: c.guarantee}}, resume: new(resumeState)}
		h.resume.load(resumeInput{}, resumePlan{published: outbox.Position{LSN: 200}, skip: []checkpoint.Pending{{Row: listed}}})
		if got := h.pass(&streamedRow{Row: reread.Row{ID: c.row}, at: c.at}); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
