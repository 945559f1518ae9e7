package sink

import "context"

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

const auditAdvice = "run walrelay audit with --since set to the oldest event that consumers still need, and republish what is missing"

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

	ts.p.log.Warn("the kafka cluster was replaced: events that were published before may be gone", "before", before, "now", id, "remedy", auditAdvice)
	for _, t := range ts.all() {
		t.layout = topicLayout{} // this warning stands for those of the topics
	}
}
