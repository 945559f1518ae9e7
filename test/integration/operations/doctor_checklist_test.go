package operations

import (
	"crypto/tls"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"

	"walrelay/test/harness"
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

	if slices.Contains(before, "postgres tls") {
		t.Errorf("a loopback connection needs no TLS, but the open items are %q", before)
	}

	command := fixture.Command(t, f.Environ(), "doctor")
	code := command.Code(t)
	if checks, list, _ := strings.Cut(command.Log(), "Before production"); code != 0 ||
		strings.Contains(checks, "todo ") || !strings.Contains(list, "todo  retention") {
		t.Errorf("exit code %d; the output must end with the checklist:\n%s", code, command.Log())
	}
}

func TestChecklistOfAReplicatedClusterWithTLS(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	ca := harness.NewAuthority(t, "walrelay test")
	files := ca.Issue(t, "kafka", time.Now().Add(time.Hour), "127.0.0.1")
	certificate, err := tls.LoadX509KeyPair(files.CertFile, files.KeyFile)
	if err != nil {
		t.Fatal(err)
	}

	for minISR, open := range map[string]bool{"1": true, "2": false} {
		brokers, err := kfake.NewCluster(kfake.NumBrokers(3), kfake.TLS(&tls.Config{Certificates: []tls.Certificate{certificate}}),
			kfake.SeedTopics(1, "orders"), kfake.BrokerConfigs(map[string]string{"min.insync.replicas": minISR}))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(brokers.Close)

		command := fixture.Command(t, append(f.Environ(), "KAFKA_BROKERS="+brokers.ListenAddrs()[0], "KAFKA_TLS=true", "KAFKA_TLS_CA_FILE="+ca.File,
			"ROUTER_TOPIC=orders"), "doctor")
		code := command.Code(t)
		_, list, found := strings.Cut(command.Log(), "Before production")
		if code != 0 || !found || strings.Contains(list, "kafka tls") {
			t.Errorf("exit code %d; want 0 and a checklist without TLS:\n%s", code, command.Log())
		}
		if strings.Contains(list, "todo  replication") != open || strings.Contains(list, "min.insync.replicas is 1 for orders") != open {
			t.Errorf("with min.insync.replicas=%s, the replication item must be open=%t:\n%s", minISR, open, list)
		}
	}
}
