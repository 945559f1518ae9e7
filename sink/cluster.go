package sink

import (
	"context"

	"walrelay/sink/clusterid"
)

// awaitSeeds holds back the first lookup, and so the first record, until the bootstrap brokers have been compared.
// Otherwise a relay that keeps restarting could send a few events to the wrong cluster each time.
func (p *Producer) awaitSeeds(ctx context.Context) error {
	select {
	case <-p.seedsCompared:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// warnIfClusterReplaced logs if a lookup has reached another cluster than the one before.
func (ts *topics) warnIfClusterReplaced(id string) {
	before := ts.clusterID
	if id == "" || id == before {
		return
	}
	ts.clusterID = id
	if before == "" {
		return
	}

	clusterid.WarnReplaced(ts.p.log, before, id)
	for _, t := range ts.all() {
		t.layout = topicLayout{} // this warning stands for those of the topics
	}
}
