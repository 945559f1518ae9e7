package retry

import (
	"io"
	"log/slog"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/delivery"
	"walrelay/delivery/batch"
	"walrelay/outbox"
	"walrelay/postgres/settle"
	"walrelay/postgres/table"
)

// newRetrier returns a Retrier with batches of 10 rows and no source.
func newRetrier(logTo io.Writer, blocksKeys bool) *Retrier {
	log := slog.New(slog.NewTextHandler(logTo, nil))
	deadLetters := delivery.NewDeadLetters(delivery.DeadLetterOptions{
		Buffer: settle.NewDeadLetterBuffer(blocksKeys), Router: byAggregate{}, Registry: prometheus.NewRegistry(), Log: log,
	})
	deps := &delivery.Deps{Outbox: new(table.Outbox), DeadLetters: deadLetters, Log: log, Tables: delivery.NoTables{}, Guarantee: delivery.AtLeastOnce{}}
	return New(&batch.Table{Deps: deps, MaxRows: 10, Marking: new(table.Outbox)}, new(delivery.Carried))
}

// byAggregate takes the topic from the aggregate type, and the key from the aggregate id.
type byAggregate struct{}

func (byAggregate) Known(ev *outbox.Event) string { return string(ev.AggregateType) }
func (byAggregate) Allows(string) bool            { return true }
func (byAggregate) Key(ev *outbox.Event) []byte   { return ev.AggregateID }
