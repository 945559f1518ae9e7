package inspect

import (
	"strings"
	"testing"
)

// With a shared table, the events of both services would go to the topics of the leader's service.
func TestInspectDoesNotAdviseSharingATable(t *testing.T) {
	var out strings.Builder
	printCandidates(&out, []Candidate{{Name: "billing.outbox"}, {Name: "orders.outbox"}})

	const want = "have the same columns. Run one relay per table, or list them as pipelines in RELAY_PIPELINES."
	if got := strings.Join(strings.Fields(out.String()), " "); !strings.Contains(got, want) {
		t.Errorf("got %s", got)
	}
}
