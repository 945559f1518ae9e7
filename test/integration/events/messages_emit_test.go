package events

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// withFunction returns a fixture whose outbox has been changed by the statement, and has outbox_emit.
func withFunction(t *testing.T, change string, opts ...fixture.Option) *fixture.Fixture {
	t.Helper()
	f := newFixture(t, opts...)
	f.DB.Exec(t, change)
	f.Walrelay(t, 0, "migrate", "up")
	return f
}

func callSQL(payload string, arguments ...string) string {
	return "SELECT outbox_emit('Order', 'a', 'Created', " + strings.Join(append([]string{payload}, arguments...), ", ") + ");"
}

func expectRefusal(t *testing.T, f *fixture.Fixture, sql, want string) {
	t.Helper()
	if _, err := f.DB.Connect(t).Exec(t.Context(), sql); err == nil || !strings.Contains(err.Error(), want) {
		t.Fatalf("%.80s: got %v, want an error with %q", sql, err, want)
	}
}

func useDefaults(f *fixture.Fixture) {
	for name, value := range map[string]string{"REPLICATION_MESSAGE_PREFIX": "", "RELAY_MODE": "auto", "RELAY_AFTER_PUBLISH": "mark"} {
		f.Setenv(name, value)
	}
}

func useMessages(f *fixture.Fixture) {
	for name, value := range map[string]string{"REPLICATION_MESSAGE_PREFIX": "outbox", "RELAY_MODE": "wal", "RELAY_AFTER_PUBLISH": "keep"} {
		f.Setenv(name, value)
	}
}

func TestEmitFailsUntilARelayHasThePrefix(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.Setenv("REPLICATION_MESSAGE_PREFIX", "")
	r := f.Relay(t).Ready(t)
	useMessages(f)
	f.Walrelay(t, 0, "migrate", "up")
	expectRefusal(t, f, callSQL("'1'"), "no relay has started with REPLICATION_MESSAGE_PREFIX=outbox")
	r.Stop(t)

	// The function's existence alone must not stop the old replicas of a rollout.
	f.Setenv("REPLICATION_MESSAGE_PREFIX", "")
	f.Relay(t).Ready(t).Stop(t)
	useMessages(f)
	f.Relay(t).Ready(t).Stop(t)
	f.DB.Exec(t, callSQL("'2'"))
	r = f.Relay(t).Ready(t)
	expectValues(t, f, "2")
	r.Stop(t)
}

// A row that commits while the first slot is being created makes the relay drop that slot.
func TestEmitFailsWhileTheFirstSlotMayBeDropped(t *testing.T) {
	t.Parallel()
	f := withFunction(t, "CREATE TABLE accepted (n serial); CREATE TABLE finished ()")
	f.DB.Exec(t, "GRANT UPDATE (published_at) ON outbox TO PUBLIC")
	writer := f.DB.Connect(t)
	if _, err := writer.Exec(t.Context(), "BEGIN;"+strings.Replace(insertSQL("0"), "'a'", "'b'", 1)); err != nil {
		t.Fatal(err)
	}

	emitter := f.DB.Connect(t).PgConn().Exec(t.Context(), `DO $$ BEGIN
		WHILE NOT EXISTS (SELECT FROM finished) LOOP
			BEGIN
				PERFORM outbox_emit('Order', 'a', 'Created', to_jsonb(nextval('accepted_n_seq')));
				INSERT INTO accepted VALUES (currval('accepted_n_seq'));
			EXCEPTION WHEN object_not_in_prerequisite_state THEN NULL;
			END;
			COMMIT; PERFORM pg_sleep(0.001); COMMIT;
		END LOOP; END $$`)

	r := f.Relay(t)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "1", "SELECT count(*) FROM pg_replication_slots WHERE slot_name = '"+f.Slot+"'")
	if _, err := writer.Exec(t.Context(), "COMMIT"); err != nil {
		t.Fatal(err)
	}
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "true", "SELECT (count(*) > 20)::text FROM accepted")

	f.DB.Exec(t, "INSERT INTO finished DEFAULT VALUES")
	if err := emitter.Close(); err != nil {
		t.Fatal(err)
	}
	expectValues(t, f, strings.Fields("0 "+f.DB.Text(t, "SELECT string_agg(n::text, ' ' ORDER BY n) FROM accepted"))...)
	r.Stop(t)
}

func TestOtherSettingsLeaveTheMessagesInTheSlot(t *testing.T) {
	t.Parallel()
	f := withFunction(t, "", fixture.Set("REPLICATION_MAX_RETAINED_WAL", "64MiB"))
	f.Relay(t).Ready(t).Stop(t)
	awaitInactiveSlot(t, f)

	f.DB.Exec(t, callSQL("'1'"))
	for range 5 {
		f.DB.Exec(t, "SELECT pg_logical_emit_message(false, 'filler', 'x'), pg_switch_wal()")
	}

	useDefaults(f)
	expectExit := func() {
		t.Helper()
		if err := f.Relay(t).Wait(t); err == nil || !strings.Contains(err.Error(), "REPLICATION_MESSAGE_PREFIX=outbox") {
			t.Fatalf("got %v, want a refusal that names the prefix", err)
		}
	}
	expectExit()

	for want, args := range map[string][]string{
		"they are LOST": {"slot", "drop"}, "cannot be replayed": {"replay", "--since", "1h"}, "would skip": {"reshard", "2"},
		"are not audited": {"audit", "--since", "1h"},
	} {
		c := fixture.Command(t, f.Environ(), args...)
		c.Code(t)
		if output := strings.Join(strings.Fields(c.Log()), " "); !strings.Contains(output, want) {
			t.Errorf("walrelay %v does not say %q:\n%s", args, want, output)
		}
	}

	f.Setenv("RELAY_MODE", "polling")
	expectExit()
	f.DB.Exec(t, "DELETE FROM walrelay_state")
	expectExit()
	useMessages(f)
	r := f.Relay(t).Ready(t)
	expectValues(t, f, "1")
	r.Stop(t)
}

func TestPrefixOfAnotherOutboxIsRefused(t *testing.T) {
	t.Parallel()
	f := withFunction(t, "")
	f.DB.Exec(t, "CREATE TABLE billing (LIKE outbox INCLUDING ALL)")
	c := fixture.Command(t, append(f.Environ(), "OUTBOX_TABLE=billing", "REPLICATION_PUBLICATION=billing"), "run")
	if code := c.Code(t); code != 1 || !strings.Contains(c.Log(), "belongs to another outbox of this database, whose function is public.outbox_emit") {
		t.Errorf("exit code %d\n%s", code, c.Log())
	}
}

func TestLargeMessageIsRefusedOrDeadLettered(t *testing.T) {
	t.Parallel()
	f := withFunction(t, "")
	f.Relay(t).Ready(t).Stop(t)
	expectRefusal(t, f, callSQL("to_jsonb(repeat('x', 5000000))"), "bytes, 4000048 at most")

	f.DB.Exec(t, strings.Replace(callSQL("to_jsonb(repeat('x', 3000000))"), "'a'", "'b'", 1)+callSQL("'1'"))
	f.Setenv("KAFKA_MAX_MESSAGE_BYTES", "100000")
	r := f.Relay(t).Ready(t)
	expectValues(t, f, "1")
	awaitDeadLetters(t, f, 1)
	if size := f.DB.Text(t, "SELECT length(payload::text) FROM outbox_dead_letter"); size != "3000002" {
		t.Errorf("the dead letter has a payload of %s bytes", size)
	}
	r.Stop(t)
}

func TestEmittedPayloadSurvivesAChangeOfItsType(t *testing.T) {
	t.Parallel()
	f := withFunction(t, "")
	var want []string
	call := func() {
		want = append(want, fmt.Sprintf(`"%d"`, len(want)))
		f.DB.Exec(t, callSQL("'"+want[len(want)-1]+"'"))
	}

	change := func(to string) {
		call()
		f.DB.Exec(t, "ALTER TABLE outbox ALTER payload TYPE "+to+" USING NULL")
		call()
		f.Walrelay(t, 0, "migrate", "up")
		call()
	}

	r := f.Relay(t).Ready(t)
	change("text")
	change("bytea")
	expectValues(t, f, want...)
	r.Stop(t)
	change("json")
	change("text")
	r = f.Relay(t).Ready(t)
	expectValues(t, f, want...)
	r.Stop(t)
}

func TestAddedColumnsReachMessages(t *testing.T) {
	t.Parallel()
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		f := withFunction(t, "ALTER TABLE outbox DROP partition_key, DROP headers", fixture.On(server))
		r := f.Relay(t).Ready(t)
		f.DB.Exec(t, "ALTER TABLE outbox ADD partition_key text;"+emitSQL(true, "outbox", eventJSON("a", "1", `"partition_key": "direct"`)))
		f.Walrelay(t, 0, "migrate", "up")
		f.DB.Exec(t, callSQL("'2'", "partition_key => 'given'"))
		expectValues(t, f, "1", "2")
		r.Stop(t)

		// The messages before and after the ALTER TABLE get the default, as rows do.
		f.DB.Exec(t, callSQL("'3'")+insertSQL("4"))
		f.DB.Exec(t, `ALTER TABLE outbox ADD tenant varchar(9) NOT NULL DEFAULT 'acme'`)
		f.DB.Exec(t, callSQL("'5'"))
		f.Setenv("ROUTER_HEADERS", "tenant")
		r = f.Relay(t).Ready(t)

		var got []string
		for _, record := range f.Events(t, 5) {
			tenant, _ := harness.HeaderOf(record, "tenant")
			got = append(got, fmt.Sprintf("%s/%s/%s", record.Value, record.Key, tenant))
		}
		if want := "1/direct/ 2/given/ 3/a/acme 4/a/acme 5/a/acme"; strings.Join(got, " ") != want {
			t.Errorf("Kafka has %q, want %s", got, want)
		}
		r.Stop(t)

		// The value of this default is known only to the writer's session.
		f.DB.Exec(t, `ALTER TABLE outbox ADD headers jsonb DEFAULT jsonb_build_object('user', current_user);`+callSQL("'6'"))
		r = f.Relay(t).Ready(t)
		awaitDeadLetters(t, f, 1)
		r.Stop(t)
	})
}

func TestUnknownFieldIsOrdinaryInput(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	r := f.Relay(t).Ready(t)
	emit(t, f, eventJSON("a", "1", `"version": 1`), eventJSON("a", "2", `"version": 1`, `"source": "shop"`))
	expectValues(t, f, "1", "2")
	if n := strings.Count(r.Log(), `"msg":"streaming"`) + strings.Count(r.Log(), "msg=streaming"); n != 1 {
		t.Errorf("%d sessions have streamed\n%s", n, r.Log())
	}
	r.Stop(t)
}
