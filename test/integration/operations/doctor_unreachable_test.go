package operations

import (
	"strings"
	"testing"

	"walrelay/internal/localdev"
	"walrelay/test/harness"
)

// An unreachable or misconfigured server causes exactly one failure; dependent checks are skipped.
func TestDoctorWithoutServers(t *testing.T) {
	kafka := harness.FakeKafka(t, localdev.BrokerOptions{}).Addr()
	server := harness.Postgres(t)
	valid := map[string]string{"DATABASE_URL": server.URL("postgres"), "KAFKA_BROKERS": kafka, "HTTP_ADDR": "off"}
	const nowhere = "127.0.0.1:1"
	for name, test := range map[string]struct {
		env  map[string]string
		want []string // a substring of each failure
	}{
		"postgresql is down": {map[string]string{"DATABASE_URL": "postgres://relay:hunter22@" + nowhere + "/shop"},
			[]string{"no connection to PostgreSQL at " + nowhere}},
		"kafka is down": {map[string]string{"KAFKA_BROKERS": nowhere}, []string{"public.outbox does not exist", nowhere + " is unreachable"}},
		"both are down": {map[string]string{"DATABASE_URL": "postgres://relay:hunter22@" + nowhere + "/shop", "KAFKA_BROKERS": nowhere},
			[]string{"no connection to PostgreSQL", nowhere + " is unreachable"}},
		"wrong database":     {map[string]string{"DATABASE_URL": server.URL("nowhere")}, []string{`database "nowhere" does not exist`}},
		"broker without tls": {map[string]string{"KAFKA_TLS": "true"}, []string{"public.outbox does not exist", "is unreachable"}},
		"nothing is set": {map[string]string{"DATABASE_URL": "", "KAFKA_BROKERS": ""},
			[]string{"DATABASE_URL (or DATABASE_URL_FILE) is not set", "KAFKA_BROKERS is not set"}},
		"kafka is not set yet": {map[string]string{"KAFKA_BROKERS": ""}, []string{"KAFKA_BROKERS is not set", "public.outbox does not exist"}},
	} {
		t.Run(strings.ReplaceAll(name, " ", "-"), func(t *testing.T) {
			c := &deployment{env: valid, path: programs(t)}
			bad, out := c.runDoctor(t, test.env)
			var failed []finding
			for _, f := range bad {
				if strings.HasPrefix(f.line, "fail") {
					failed = append(failed, f)
				}
			}
			if len(failed) != len(test.want) {
				t.Fatalf("got %d failures, want %d:\n%s", len(failed), len(test.want), out)
			}

			for i, f := range failed {
				if !strings.Contains(f.line, test.want[i]) {
					t.Errorf("want %q in %q", test.want[i], f.line)
				}
			}
			if strings.Contains(out, "hunter22") {
				t.Errorf("the password was printed:\n%s", out)
			}
		})
	}
}

func TestDoctorOnAServerThatIsTooOld(t *testing.T) {
	server := harness.Fresh(t, harness.Major(13), harness.NoSync())
	c := &deployment{
		env:  map[string]string{"DATABASE_URL": server.URL("postgres"), "KAFKA_BROKERS": harness.FakeKafka(t, localdev.BrokerOptions{}).Addr(), "HTTP_ADDR": "off"},
		path: programs(t),
	}
	bad, out := c.runDoctor(t, nil)
	if len(bad) != 1 || !strings.Contains(bad[0].line+strings.Join(bad[0].steps, " "), "PostgreSQL 14 or") {
		t.Errorf("want one line that asks for PostgreSQL 14:\n%s", out)
	}
}
