package operations

import (
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"walrelay/test/harness"
	"walrelay/test/harness/logcheck"
	"walrelay/test/integration/fixture"
)

const (
	otherSettings = "has other settings than the last relay"
	mixedTopics   = "--topic is the destination"
)

// publishTwoTopics has a relay publish an order and a customer, and stops it.
func publishTwoTopics(t *testing.T, f *fixture.Fixture) {
	t.Helper()
	relay := f.Relay(t).Ready(t)
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '1', 'a', '1'), ('Customer', '2', 'b', '2')")
	f.Settled(t)
	relay.Stop(t)
}

func TestCommandsNameALostVariable(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"), fixture.Set("ROUTER_TOPIC", "{service}.{aggregate}"))
	publishTwoTopics(t, f)
	logcheck.Absent(t, f.Walrelay(t, 0, "audit"), otherSettings)

	f.Setenv("ROUTER_TOPIC", "")
	const difference = "ROUTER_TOPIC is {service}.{aggregate}.{event} instead of {service}.{aggregate}"
	first, rest, _ := strings.Cut(f.Walrelay(t, 0, "audit"), "\n")
	fixture.Contains(t, first, difference, "before any replay")
	fixture.Contains(t, rest, "2  on Kafka", "0  missing") // where the stored settings have sent them
	fixture.Contains(t, replay(t, f, 0, "--all"), difference, "2 events published again")
	fixture.Contains(t, f.Walrelay(t, 1, "slot", "recover"), difference)

	// These do not need the variable, but mention a wrong value.
	logcheck.Absent(t, replay(t, f, 0, "--all", "--dry-run", "--topic", "copy"), otherSettings)
	logcheck.Absent(t, f.Walrelay(t, 0, "reshard", "2", "--from-table"), otherSettings)
	f.Setenv("ROUTER_TOPIC", "events")
	fixture.Contains(t, f.Walrelay(t, 0, "reshard", "1", "--from-table"), "ROUTER_TOPIC is events instead of {service}.{aggregate}")
}

// A suspended database needs seconds to accept a connection.
func TestCommandsWaitForTheStoredSettings(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"), fixture.Set("ROUTER_TOPIC", "{service}.{aggregate}"))
	publishTwoTopics(t, f)

	address, err := url.Parse(f.DB.URL())
	if err != nil {
		t.Fatal(err)
	}
	proxy := harness.NewProxy(t)
	proxy.To(address.Host)
	proxy.Pause()
	address.Host = proxy.Addr()

	f.Setenv("DATABASE_URL", address.String())
	f.Setenv("ROUTER_TOPIC", "")
	command := fixture.Command(t, f.Environ(), "replay", "--all", "--dry-run")
	fixture.Await(t, "the command connects", func() bool { return proxy.Connections() > 0 })
	time.Sleep(3500 * time.Millisecond) // longer than the command waits for Kafka
	proxy.Resume()

	command.Code(t)
	fixture.Contains(t, command.Log(), otherSettings)
}

func TestDoctorComparesTheSettingsIfItCannotReadTheLocks(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"))
	publishTwoTopics(t, f)
	f.UseRelayRole(t)
	f.DB.Exec(t, "REVOKE SELECT ON pg_locks FROM PUBLIC")
	logcheck.Absent(t, fmt.Sprint(f.Doctor(t)), "has other settings")
	logcheck.Absent(t, fmt.Sprint(f.Doctor(t)), "would wait")

	f.Setenv("ROUTER_SERVICE", "billing")
	fixture.Contains(t, fmt.Sprint(f.Doctor(t)), "ROUTER_SERVICE is billing instead of "+f.Service)
}

func TestReplayReportsAMissingColumnOnce(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("ROUTER_TOPIC", "{region}"))
	if out := replay(t, f, 1, "--all", "--topic", "copy"); strings.Count(out, "which the table does not have") != 1 {
		t.Errorf("want one error:\n%s", out)
	}
}

func TestReplayShowsTheUsualTopics(t *testing.T) {
	t.Parallel()
	for _, format := range []string{"native", "debezium"} {
		f := fixture.New(t, fixture.Set("ROUTER_FORMAT", format), fixture.Set("ROUTER_TOPIC", "{service}.{kind}"), fixture.Set("ROUTER_HEADERS", "region"))
		f.DB.Exec(t, `ALTER TABLE outbox ADD kind text, ADD region text DEFAULT 'eu';
			INSERT INTO outbox (aggregate_type, aggregate_id, event_type, kind, published_at)
			VALUES ('A', '1', 'a', 'order', now()), ('A', '2', 'a', 'customer', now())`)

		orders := f.Service + ".order"
		fixture.Contains(t, replay(t, f, 0, "--all", "--dry-run", "--topic", orders), mixedTopics, "2  "+orders, "1  "+orders, "1  "+f.Service+".customer")
		logcheck.Absent(t, replay(t, f, 0, "--aggregate-id", "1", "--topic", orders), mixedTopics)
		logcheck.Absent(t, replay(t, f, 0, "--all", "--dry-run", "--topic", "copy"), mixedTopics)
	}
}

func TestPauseChecksTheTopicsName(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"), fixture.Set("ROUTER_TOPIC", "{service}.{aggregate}"))
	publishTwoTopics(t, f)
	for _, name := range []string{"a,b", "shop.*", ""} {
		fixture.Contains(t, f.Walrelay(t, 2, "pause", "--topic", name), "write the full name of a topic")
	}

	var out string
	fixture.Await(t, "Kafka responds promptly", func() bool {
		out = f.Walrelay(t, 0, "pause", "--topic", f.Service+".order", "--topic", f.Service+".odrer")
		return strings.Contains(out, "Kafka has no topic")
	})
	if n := strings.Count(out, "Kafka has no topic"); n != 1 || !strings.Contains(out, "no topic "+f.Service+".odrer") {
		t.Errorf("want a note on the typo only:\n%s", out)
	}

	// An earlier release has accepted any name.
	f.DB.Exec(t, `UPDATE walrelay_state SET paused_topics = jsonb_build_object('a,b', now()) WHERE shard = 0`)
	fixture.Contains(t, f.Walrelay(t, 0, "resume", "--topic", "a,b"), "resumed: a,b")
}

func TestMigrateNamesTheTableThatWasPublished(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Schema("sales"), fixture.Set("OUTBOX_TABLE", "sales.outbox"), fixture.Set("RELAY_MODE", "polling"))
	relay := f.Relay(t).Ready(t)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "polling", "SELECT coalesce(max(phase), '') FROM sales.walrelay_state")
	relay.Stop(t)

	const warning = "but relays have published "
	f.Setenv("REPLICATION_PUBLICATION", "invoices")
	f.Setenv("OUTBOX_TABLE", "public.invoices")
	logcheck.Absent(t, f.Walrelay(t, 0, "migrate", "up"), warning)
	f.Setenv("REPLICATION_PUBLICATION", "lost")
	f.Setenv("OUTBOX_TABLE", "")
	fixture.Contains(t, f.Walrelay(t, 0, "migrate", "up"), warning+"sales.outbox. ")
	logcheck.Absent(t, f.Walrelay(t, 0, "migrate", "up"), warning)
}
