package doctor

import (
	"slices"
	"strings"
	"testing"

	"walrelay/postgres"
	"walrelay/relay"
	"walrelay/relay/monitor"
)

func TestFailingRetentionOfARunningRelayIsNamed(t *testing.T) {
	var found []Finding
	c := &checker{found: func(f Finding) { found = append(found, f) }}
	c.checkRunningRetention(Running{Status: relay.Status{ToDo: []monitor.ToDo{
		{Text: "Kafka is unreachable", Command: "walrelay doctor"},
		{Text: monitor.RetentionFails + "cannot drop partition p", Command: "run:" + postgres.ShowSQL("VACUUM p")},
	}}}, "")

	if len(found) != 1 || found[0].Status != Warn || !strings.HasSuffix(found[0].Text, ": cannot drop partition p") {
		t.Fatalf("found %+v", found)
	}
	if want := []Step{do("run:"), sql("VACUUM p")}; !slices.Equal(found[0].Fix, want) {
		t.Errorf("the fix is %+v, want %+v", found[0].Fix, want)
	}
}
