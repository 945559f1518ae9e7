package tenants

import (
	"fmt"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/integration/fixture"
)

const swapSchemas = "ALTER SCHEMA t_a RENAME TO x; ALTER SCHEMA t_b RENAME TO t_a; ALTER SCHEMA x RENAME TO t_b"

// inEachMode runs test with a relay that has published one event, {}, of each of two tenants.
func inEachMode(t *testing.T, test func(*testing.T, tenants, *fixture.Binary)) {
	t.Parallel()
	for _, setup := range []string{"wal", "wal --partitioned", "polling"} {
		t.Run(setup, func(t *testing.T) {
			t.Parallel()
			mode, flag, _ := strings.Cut(setup, " ")
			ts := newTenants(t, "RELAY_MODE="+mode, "POLLING_INTERVAL=1s", "ROUTER_TOPIC={service}.{schema}")
			ts.DB.Exec(t, "CREATE SCHEMA t_a; CREATE SCHEMA t_b")
			run(t, ts.env, strings.TrimSpace("migrate up "+flag), 0)
			p := fixture.Command(t, ts.env, "run")
			if mode == "wal" {
				awaitStreaming(t, p, "t_a.outbox")
				awaitStreaming(t, p, "t_b.outbox")
			}
			ts.publish(t, "t_a", "t_b")
			test(t, ts, p)
		})
	}
}

// restarted reports whether both tables have got a second pipeline, so that the first ones have stopped.
func restarted(p *fixture.Binary) bool { return strings.Count(p.Log(), "table discovered") >= 4 }

// awaitValues waits for records with all the values, and returns the last part of each one's topics.
func (ts tenants) awaitValues(t *testing.T, values ...string) (topics map[string][]string) {
	t.Helper()
	_, err := ts.Consumer(t).Until(fixture.Within(t, fixture.Limit), func(all []*kgo.Record) bool {
		topics = map[string][]string{}
		for _, r := range all {
			topics[string(r.Value)] = append(topics[string(r.Value)], strings.TrimPrefix(r.Topic, ts.Service+"."))
		}

		for _, value := range values {
			if topics[value] == nil {
				return false
			}
		}
		return true
	})
	if err != nil {
		t.Fatalf("want %q, got %q: %v", values, topics, err)
	}
	return topics
}

// A cloned tenant has rows with the same ids as its template.
func TestSwapDoesNotMarkTheOtherTenantsRow(t *testing.T) {
	inEachMode(t, func(t *testing.T, ts tenants, p *fixture.Binary) {
		insert := func(schema, value string) {
			ts.DB.Exec(t, "INSERT INTO "+schema+".outbox (id, event_id, aggregate_type, aggregate_id, event_type, payload) OVERRIDING SYSTEM VALUE "+
				"VALUES (100, '00000000-0000-4000-8000-000000000100', 'Order', '1', 'Created', '"+value+"')")
		}

		run(t, ts.env, "pause --pipeline t_b.outbox", 0)
		insert("t_b", "2")
		p.Pause(t)
		insert("t_a", "1")
		lock := ts.DB.Connect(t)
		if _, err := lock.Exec(t.Context(), "BEGIN; SELECT FROM t_a.outbox FOR UPDATE"); err != nil {
			t.Fatal(err)
		}
		p.Continue(t)
		ts.awaitValues(t, "1") // the relay now keeps trying to mark that row

		ts.DB.Exec(t, swapSchemas)
		fixture.Await(t, "both new pipelines", func() bool { return restarted(p) })
		if n := ts.DB.Text(t, "SELECT count(published_at) FROM t_a.outbox WHERE id = 100"); n != "0" {
			t.Fatal("the row of the paused tenant is marked as published")
		}

		lock.Close(t.Context())
		run(t, ts.env, "resume --pipeline t_a.outbox", 0)
		ts.publish(t, "t_a", "t_b")
		if got := fmt.Sprint(ts.awaitValues(t, "2")["2"]); got != "[t_a]" {
			t.Errorf("the event of the paused tenant is on %s, want [t_a]", got)
		}
		noGap(t, p)
	})
}

func TestEventsWrittenAfterASwapHaveTheNewName(t *testing.T) {
	inEachMode(t, func(t *testing.T, ts tenants, p *fixture.Binary) {
		var values []string
		write := func(when string) {
			for _, schema := range []string{"t_a", "t_b"} {
				values = append(values, fmt.Sprintf(`"%s %s %d"`, when, schema, len(values)))
				ts.write(t, schema, values[len(values)-1])
			}
		}

		swap := swapSchemas
		if ts.DB.Text(t, "SHOW server_version_num") < "16" { // as docs/advanced/tenants.md requires
			swap += "; ALTER TABLE t_a.outbox ALTER id SET STATISTICS -1; ALTER TABLE t_b.outbox ALTER id SET STATISTICS -1"
		}

		for range 10 {
			write("before")
		}

		ts.DB.Exec(t, swap+";"+strings.Replace(insertInto("t_a"), "{}", `"after t_a at once"`, 1))
		values = append(values, `"after t_a at once"`)
		fixture.Await(t, "both new pipelines", func() bool { write("after"); return restarted(p) })

		ts.publish(t, "t_a", "t_b")
		for value, topics := range ts.awaitValues(t, values...) {
			if words := strings.Fields(value); words[0] == `"after` && fmt.Sprint(topics) != "["+words[1]+"]" {
				t.Errorf("event %s is on %s", value, topics)
			}
		}

		for _, schema := range []string{"t_a", "t_b"} {
			ts.await(t, "0", fmt.Sprintf("SELECT count(*) FROM %[1]s.walrelay_state WHERE table_oid <> '%[1]s.outbox'::regclass", schema))
		}
		noGap(t, p)
	})
}

func TestDeadLettersFollowTheirTableInASwap(t *testing.T) {
	t.Parallel()
	for name, settings := range map[string][]string{"keep": keepAll, "mark": {"ROUTER_TOPIC={service}.{schema}", "OUTBOX_RETENTION=1h"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ts := newTenants(t, append([]string{"RELAY_KEEP_DEAD_LETTERS=true"}, settings...)...)
			ts.add(t, "t_a", "t_b")

			p := fixture.Command(t, ts.env, "run")
			for i, schema := range []string{"t_a", "t_b"} {
				awaitStreaming(t, p, schema+".outbox")
				ts.DB.Exec(t, fmt.Sprintf("INSERT INTO %s.outbox (aggregate_type, aggregate_id, event_type, payload, topic) "+
					"VALUES ('Order', '1', 'Created', '%d', '?')", schema, i+1))
				ts.await(t, "1", "SELECT count(*) FROM "+schema+".outbox_dead_letter")
			}
			ts.DB.Exec(t, swapSchemas)
			fixture.Await(t, "both new pipelines", func() bool { return restarted(p) })

			run(t, ts.env, "dead-letter retry --key 1 --pipeline t_b.outbox", 1) // it fails again
			ts.DB.Exec(t, "UPDATE t_b.outbox_dead_letter SET topic = NULL")
			run(t, ts.env, "dead-letter retry --key 1 --pipeline t_b.outbox", 0)
			run(t, ts.env, "dead-letter discard --key 1 --yes --pipeline t_a.outbox", 0)
			ts.write(t, "t_a", "3")
			ts.expect(t, "t_a=3", "t_b=1")

			// Until they stop, the old pipelines rightly refuse to delete from each other's table.
			log := p.Log()
			if strings.Contains(log[strings.LastIndex(log, "table discovered"):], "old rows could not be deleted") {
				t.Error("retention failed")
			}
			noGap(t, p)
		})
	}
}

func TestSwapWithinASchemaIsRefused(t *testing.T) {
	t.Parallel()
	const swap = "ALTER TABLE t.a RENAME TO x; ALTER TABLE t.b RENAME TO a; ALTER TABLE t.x RENAME TO b"
	for name, settings := range map[string][]string{"keep": keepAll, "polling": {"RELAY_MODE=polling"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ts := newTenants(t, settings...)
			ts.env = append(ts.env, "OUTBOX_TABLES=t.a,t.b", "ROUTER_TOPIC={service}.{table}")
			ts.add(t, "t")
			write := func(table, value string) {
				ts.DB.Exec(t, strings.NewReplacer("outbox", table, "{}", value).Replace(insertInto("t")))
			}

			p := fixture.Command(t, ts.env, "run")
			write("a", "1")
			write("b", "2")
			ts.expect(t, "a=1", "b=2")
			if name == "polling" {
				ts.await(t, "2", "SELECT (SELECT count(published_at) FROM t.a) + (SELECT count(published_at) FROM t.b)")
			} else {
				awaitStreaming(t, p, "t.a")
				awaitStreaming(t, p, "t.b")
			}

			ts.DB.Exec(t, swap)
			write("b", "3")
			write("a", "4")
			awaitLog(t, p, "table t.a was t.b")
			awaitLog(t, p, "table t.b was t.a")
			awaitMetric(t, p, `walrelay_pipeline_failed{pipeline="t.a"} 1`)

			ts.DB.Exec(t, swap)
			ts.expect(t, "a=1", "a=3", "b=2", "b=4")
			noGap(t, p)
		})
	}
}
