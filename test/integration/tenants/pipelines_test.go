package tenants

import (
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"walrelay/config"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// environ configures the fixtures as pipelines a, b, c and so on.
func environ(all ...*fixture.Fixture) (env []string) {
	var names []string
	for i, f := range all {
		names = append(names, string(rune('a'+i)))
		for _, assignment := range f.Environ() {
			env = append(env, config.Override(names[i], assignment))
		}
	}
	return append(env, "RELAY_PIPELINES="+strings.Join(names, ","))
}

func run(t *testing.T, env []string, command string, code int, want ...string) {
	t.Helper()
	b := fixture.Command(t, env, strings.Fields(command)...)
	if got := b.Code(t); got != code {
		t.Fatalf("%s: exit code %d, want %d", command, got, code)
	}
	fixture.Contains(t, b.Log(), want...)
}

func publish(t *testing.T, all ...*fixture.Fixture) {
	t.Helper()
	for _, f := range all {
		fixture.Commit(t, f.Writer(t), fixture.Order("1"), fixture.Order("2"))
		f.Settled(t)
	}
}

func awaitMetric(t *testing.T, b *fixture.Binary, line string) {
	t.Helper()
	b.Addr(t)
	fixture.Await(t, line, func() bool { return strings.Contains(b.Metrics(t), line+"\n") })
}

func awaitHTTP(t *testing.T, p *fixture.Binary, path string, code int) {
	t.Helper()
	fixture.Await(t, path+": "+http.StatusText(code), func() bool {
		client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
		response, err := client.Get("http://" + p.Addr(t) + path)
		if err != nil {
			return false
		}
		defer response.Body.Close()
		return response.StatusCode == code
	})
}

// throughProxy returns a proxy to the fixture's database and the URL that uses it.
func throughProxy(t *testing.T, f *fixture.Fixture) (*harness.Proxy, string) {
	t.Helper()
	u, err := url.Parse(f.DB.URL())
	if err != nil {
		t.Fatal(err)
	}
	proxy := harness.NewProxy(t)
	proxy.To(u.Host)
	u.Host = proxy.Addr()
	return proxy, u.String()
}

func TestMixedModesCommandsAndRestart(t *testing.T) {
	t.Parallel()
	a := fixture.New(t)
	b := fixture.New(t, fixture.Set("RELAY_MODE", "polling"))
	c := fixture.New(t, fixture.Set("RELAY_DELIVERY", "exactly-once"))
	p := fixture.Command(t, environ(a, b, c), "run").Ready(t)
	addr := "HTTP_ADDR=" + p.Addr(t)
	env := append(environ(a, b, c), addr)
	publish(t, a, b, c)
	fixture.Contains(t, p.Metrics(t), `walrelay_mode{mode="polling",pipeline="b"} 1`, `outbox_published_total{pipeline="c"} 2`)

	run(t, env, "pause", 2, "add --pipeline with one of a, b, c")
	run(t, env, "pause --pipeline x", 2, "not in RELAY_PIPELINES")
	run(t, env, "--pipeline b pause", 0, "walrelay --pipeline b resume")
	fixture.Commit(t, b.Writer(t), fixture.Order("3"))
	publish(t, a, c)
	run(t, env, "status", 0, a.DB.Name, "paused", "streaming")
	run(t, []string{addr}, "status --pipeline b --json", 0, `"pipeline": "b"`, `"phase": "paused"`)
	run(t, []string{addr}, "status --pipeline x", 1, "has no pipeline x")
	run(t, env, "log-level debug", 0, "debug")

	p.Kill(t)
	run(t, append(env, "HTTP_ADDR=off"), "status", 0, "1 row", "walrelay --pipeline b resume")
	p = fixture.Command(t, environ(a, b, c), "run").Ready(t)
	run(t, env, "resume --pipeline b", 0)
	publish(t, a, b, c)
	p.Stop(t)

	for name, rows := range map[string]string{"a": "6", "b": "5", "c": "6"} {
		run(t, env, "audit --json --pipeline "+name, 0, `"found": `+rows)
	}

	single := a.Binary(t).Ready(t)
	if publish(t, a); strings.Contains(single.Metrics(t), "pipeline=") {
		t.Error("metrics have a pipeline label without RELAY_PIPELINES")
	}
}

func TestFailuresAreIsolatedAndRecover(t *testing.T) {
	t.Parallel()
	healthy := fixture.New(t)
	halting := fixture.New(t, fixture.Set("RELAY_ON_POISON", "halt"))
	unreachable := fixture.New(t)
	proxy, address := throughProxy(t, unreachable)
	proxy.Refuse()
	unreachable.Setenv("DATABASE_URL", address)
	p := fixture.Command(t, environ(healthy, halting, unreachable), "run")
	halting.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, topic) VALUES ('Order', '1', 'Created', '{}', 'not a topic')")
	awaitMetric(t, p, `walrelay_pipeline_failed{pipeline="b"} 1`)
	awaitMetric(t, p, `walrelay_pipeline_failed{pipeline="c"} 1`)
	awaitMetric(t, p, `outbox_pending{pipeline="b"} 1`)

	publish(t, healthy)
	env := []string{"HTTP_ADDR=" + p.Addr(t)}
	run(t, env, "healthcheck", 0)
	run(t, env, "healthcheck --ready --pipeline a", 0)
	run(t, env, "healthcheck --ready", 1, "pipeline b: ", "not a topic", "pipeline c: ")
	awaitHTTP(t, p, "/readyz/replica", http.StatusOK)

	proxy.Resume()
	halting.DB.Exec(t, "UPDATE outbox SET published_at = now()")
	publish(t, healthy, halting, unreachable)
	fixture.Contains(t, p.Ready(t).Metrics(t), `outbox_published_total{pipeline="a"} 4`, `walrelay_pipeline_failed{pipeline="b"} 0`)
	p.Stop(t)
}

func TestSameTableUnderAnotherAddressIsRefused(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	proxy, address := throughProxy(t, f)
	env := append(environ(f, f), "PIPELINE_B_DATABASE_URL="+address)
	const conflict = "both use table public.outbox"
	run(t, env, "run", 2, conflict)
	run(t, env, "doctor", 1, conflict)

	proxy.Refuse()
	p := fixture.Command(t, env, "run")
	publish(t, f)
	proxy.Resume()
	fixture.Await(t, conflict, func() bool { return strings.Contains(p.Log(), conflict) })
	publish(t, f)
}

// Two tables of one database and a table of another start at once, all with the default names.
func TestDefaultSlotNamesAreDistinct(t *testing.T) {
	t.Parallel()
	on := fixture.On(harness.Fresh(t, harness.NoSync()))
	defaults := []fixture.Option{
		on, fixture.Bare(), fixture.Set("REPLICATION_SLOT", ""), fixture.Set("REPLICATION_PUBLICATION", ""), fixture.Set("RELAY_MODE", "auto"),
	}

	a := fixture.New(t, defaults...)
	c := fixture.New(t, defaults...)
	env := append(environ(a, a, c), "PIPELINE_B_OUTBOX_TABLE=events")
	for _, name := range []string{"a", "b", "c"} {
		run(t, env, "migrate up --pipeline "+name, 0)
	}

	p := fixture.Command(t, env, "run")
	for _, name := range []string{"a", "b", "c"} {
		awaitMetric(t, p, `walrelay_streaming{pipeline="`+name+`"} 1`)
	}
	a.DB.Exec(t, "INSERT INTO events (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '1', 'Created', '{}')")
	publish(t, a, c)
	awaitMetric(t, p, `outbox_published_total{pipeline="b"} 1`)
	run(t, env, "doctor", 0, "need 0 more, and max_replication_slots", "need 0 more, and max_connections")
}

func TestDoctorAddsUpCapacity(t *testing.T) {
	t.Parallel()
	on := fixture.On(harness.Fresh(t, harness.NoSync(), harness.Setting("max_replication_slots", "1")))
	a := fixture.New(t, on)
	b := fixture.New(t, on)
	run(t, environ(a, b), "doctor --pipeline b", 0)
	run(t, environ(a, b), "doctor", 1, "Pipeline b: Kafka", "need 2 more, and max_replication_slots leaves 1 of 1", "need 18 more, and max_connections")
	run(t, append(a.Environ(), "RELAY_SHARDS=3"), "doctor", 1, "need 3 more, and max_replication_slots", "need 17 more, and max_connections")
	a.Setenv("RELAY_MODE", "auto")
	b.Setenv("RELAY_MODE", "auto")
	run(t, environ(a, b), "doctor", 0, "the rest would poll")
	b.Setenv("RELAY_MODE", "polling")
	b.DB.Exec(t, "ALTER ROLE "+b.UseRelayRole(t)+" CONNECTION LIMIT 3")
	run(t, environ(a, b), "doctor", 1, "need 6 more, and the limit of role", "CONNECTION LIMIT")
	b.DB.Exec(t, "ALTER DATABASE "+b.DB.Name+" CONNECTION LIMIT 3")
	doctor := func() string { c := fixture.Command(t, environ(a, b), "doctor"); c.Code(t); return c.Log() }
	report := doctor()
	fixture.Contains(t, report, "ALTER ROLE", "ALTER DATABASE")

	for _, statement := range regexp.MustCompile(`ALTER .* CONNECTION LIMIT \d+`).FindAllString(report, -1) {
		b.DB.Exec(t, statement)
	}
	if report = doctor(); strings.Contains(report, "CONNECTION LIMIT") {
		t.Errorf("the printed limits are too low:\n%s", report)
	}
}
