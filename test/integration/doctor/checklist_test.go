package doctor

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

func TestProductionChecklist(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	open := func(settings ...string) (checks []string) {
		command := fixture.Command(t, append(f.Environ(), settings...), "doctor", "--json")
		code := command.Code(t)
		var report struct {
			Well                bool
			Findings, Checklist []struct{ Check, Status string }
		}
		if err := json.Unmarshal([]byte(command.Log()), &report); err != nil || code != 0 || !report.Well {
			t.Fatalf("exit code %d, %v:\n%s", code, err, command.Log())
		}
		for _, finding := range report.Findings {
			if finding.Status == "todo" {
				t.Errorf("checklist item %s is among the findings", finding.Check)
			}
		}
		for _, item := range report.Checklist {
			checks = append(checks, item.Check)
		}
		return checks
	}
	before := open("ROUTER_TOPIC=", "HTTP_ADDR=off", "KAFKA_TOPIC_REPLICATION_FACTOR=1")
	after := open("ROUTER_TOPIC={service}.{aggregate}", "HTTP_ADDR=:0", "OUTBOX_RETENTION=7d")
	for check, fixed := range map[string]bool{"order": true, "retention": true, "metrics": true, "replication": false, "kafka tls": false, "role": false} {
		if !slices.Contains(before, check) || slices.Contains(after, check) == fixed {
			t.Errorf("%s: open items are %q, and %q after the fixes", check, before, after)
		}
	}

	command := fixture.Command(t, f.Environ(), "doctor")
	code := command.Code(t)
	if checks, list, _ := strings.Cut(command.Log(), "Before production"); code != 0 ||
		strings.Contains(checks, "todo ") || !strings.Contains(list, "todo  retention") {
		t.Errorf("exit code %d; the output must end with the checklist:\n%s", code, command.Log())
	}
}
