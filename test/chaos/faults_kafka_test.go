package chaos

import (
	"math/rand/v2"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

func kafkaFaults() []fault {
	all := []fault{
		{"broker kill -9", always, anyMode, func(w *world, r *rand.Rand) {
			d := w.between(r, 0, 20*time.Second)
			w.inject("broker kill -9", "down for %v plus startup", d.Round(time.Millisecond))
			w.f.Kafka.Kill(w.t)
			w.sustain(r, d)
			w.f.Kafka.Start(w.t)
		}},
		{"broker restart", long, anyMode, func(w *world, r *rand.Rand) {
			d := w.between(r, 0, 5*time.Second)
			w.inject("broker restart", "graceful, down for %v plus startup", d.Round(time.Millisecond))
			w.f.Kafka.Stop(w.t)
			w.sustain(r, d)
			w.f.Kafka.Start(w.t)
		}},
		{"topic deleted", long, anyMode, deleteTopic},
	}
	return append(all, networkFaults("Kafka", func(w *world) *harness.Proxy { return w.f.Kafka.Proxy })...)
}

// deleteTopic deletes the audit topic. Either the operator or the relay recreates it.
func deleteTopic(w *world, r *rand.Rand) {
	byOperator := r.IntN(2) == 0
	w.inject("topic deleted", "recreated by the operator: %v", byOperator)
	admin := kadm.NewClient(w.f.Kafka.DirectClient(w.t))
	ctx := fixture.Within(w.t, fixture.Limit)

	// Stall the relay's connection, so that the number of records on the topic is known.
	w.f.Kafka.Proxy.Pause()
	w.wait(time.Second)
	ends, err := admin.ListEndOffsets(ctx, w.auditTopic())
	if err != nil {
		w.t.Fatal(err)
	}

	var records int64
	ends.Each(func(o kadm.ListedOffset) { records += o.Offset })
	deleted, err := admin.DeleteTopic(ctx, w.auditTopic())
	if err == nil {
		err = deleted.Err
	}
	if err != nil {
		w.t.Fatalf("delete topic %s: %v", w.auditTopic(), err)
	}

	w.stopAudit()
	w.ledger.deleted(w.auditTopic(), int(records-w.ledger.consumedOffsets(w.auditTopic())))
	w.f.Kafka.Proxy.Resume()
	w.generation++
	if byOperator {
		w.wait(time.Duration(r.Int64N(int64(2 * time.Second))))
		if _, err := admin.CreateTopic(ctx, 3, 1, nil, w.auditTopic()); err != nil {
			w.log("%-28s the relay was first to make the topic again: %v", "", err)
		}
	}
	w.readAudit()
}
