package replication

import (
	"log/slog"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/outbox"
	"walrelay/postgres/settle"
)

const windowBytes = 2 << 20

// idlePublisher has no records in flight.
type idlePublisher struct{ delivery.Publisher }

func (idlePublisher) FreeBytes() int64 { return windowBytes }

// Dead letters that are buffered in memory count towards the byte limit of the window.
func TestBufferedDeadLettersFillTheWindow(t *testing.T) {
	buffer := settle.NewDeadLetterBuffer(true)
	buffer.Begin(settle.DeadLetterColumns{}, settle.BlockedKeys{}, nil)
	buffer.SetRowEncoder(func() []byte { return make([]byte, windowBytes) })

	x := &producer{
		env: &env{deps: &delivery.Deps{Publisher: idlePublisher{},
			DeadLetters: delivery.NewDeadLetters(delivery.DeadLetterOptions{Buffer: buffer, Registry: prometheus.NewRegistry(), Log: slog.New(slog.DiscardHandler)})}},
		window:  new(delivery.Window),
		tracker: checkpoint.NewTracker(checkpoint.Options{Rows: 8, Settles: true}),
	}
	if !x.hasRoom() {
		t.Error("hasRoom = false with an empty window")
	}

	buffer.Add(checkpoint.Row{RowID: 1}, nil, outbox.Position{LSN: 1}, settle.DeadLetter{Reason: settle.Paused})
	if x.hasRoom() {
		t.Errorf("hasRoom = true with %d bytes of buffered dead letters", buffer.Bytes())
	}
}
