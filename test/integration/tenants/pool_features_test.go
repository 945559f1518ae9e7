package tenants

import (
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// useMinimalRole applies walrelay migrate role, and makes later relays and commands use that role.
func (ts *pooledTenants) useMinimalRole(t *testing.T) (role string) {
	t.Helper()
	role = ts.DB.Name
	ts.DB.Exec(t, ts.run(t, "migrate role --name "+role))
	t.Cleanup(func() { ts.DB.DropRole(t, role) })
	ts.env = append(ts.env, "DATABASE_URL="+strings.Replace(ts.DB.URL(), "postgres://postgres", "postgres://"+role, 1))
	return role
}

// awaitDeadLetters waits for a tenant's unresolved dead letters, each given as "key reason".
func (ts *pooledTenants) awaitDeadLetters(t *testing.T, schema string, want ...string) {
	t.Helper()
	ts.await(t, strings.Join(want, ", "), "SELECT coalesce(string_agg(split_part(letter_key, '/', 2) || ' ' || letter_reason, ', ' ORDER BY letter), '') "+
		"FROM "+schema+".outbox_dead_letter WHERE letter_done_at IS NULL")
}

func TestDeadLetterBlocksItsKeyUntilTheRetry(t *testing.T) {
	t.Parallel()
	ts := newPooledTenants(t, workers+1, "POLLING_INTERVAL=1m")
	ts.useMinimalRole(t)
	p := ts.startAwake(t)
	schema := ts.busiestWorker(t)[0]
	poison := ts.app.writeTo(t, schema, "a", "not a topic")
	blocked := ts.app.write(t, schema, "a")
	ts.awaitDeadLetters(t, schema, "a poison", "a behind")
	ts.publish(t, ts.schemas...)

	p.Stop(t) // the next leader must know that the key is blocked
	ts.start(t)
	later := ts.app.write(t, schema, "a")
	ts.awaitDeadLetters(t, schema, "a poison", "a behind", "a behind")
	ts.publish(t, ts.schemas...)
	ts.expectUnpublished(t, poison, blocked, later)

	ts.DB.Exec(t, "UPDATE "+schema+".outbox_dead_letter SET topic = NULL")
	ts.run(t, "dead-letter retry --pipeline "+schema+".outbox")
	ts.awaitDeadLetters(t, schema)
	ts.app.write(t, schema, "a")
	ts.verifyOnce(t)
}

func TestDeadLettersAreCopiedToEachTenantsTopic(t *testing.T) {
	t.Parallel()
	ts := newPooledTenants(t, workers+1)
	ts.useMinimalRole(t)
	ts.env = append(ts.env, "RELAY_DEAD_LETTER_TOPIC="+ts.Service+".{schema}.dead")
	ts.start(t)

	for _, schema := range ts.schemas {
		ts.app.writeTo(t, schema, "a", "not a topic")
	}
	for _, r := range ts.Events(t, len(ts.schemas)) {
		if schema, _, _ := strings.Cut(string(r.Key), "/"); r.Topic != ts.Service+"."+schema+".dead" {
			t.Errorf("the dead letter with key %s was copied to %s", r.Key, r.Topic)
		}
	}
}

// Tenants that share a worker also share the topic, but not its pause.
func TestPausedTopicAffectsOneTenant(t *testing.T) {
	t.Parallel()
	ts := newPooledTenants(t, workers+1, "POLLING_INTERVAL=1m", "POLLING_BATCH_ROWS=2")
	ts.useMinimalRole(t)
	ts.startAwake(t)
	schemas := ts.busiestWorker(t)
	selection := " --topic " + ts.Service + ".events --pipeline " + schemas[0] + ".outbox"
	ts.run(t, "pause"+selection)
	const backlog = 5 // several batches
	var want []string
	for range backlog {
		ts.app.write(t, schemas[0], "a")
		want = append(want, "a paused")
	}

	ts.consume(fixture.Within(t, fixture.Limit), t, ts.app.writeTo(t, schemas[0], "a", ts.Service+".other"))
	ts.publish(t, schemas[1:]...)
	ts.awaitDeadLetters(t, schemas[0], want...)
	ts.expectUnpublished(t, ts.app.committed[0].EventID)

	ts.run(t, "resume"+selection)
	ts.app.write(t, schemas[0], "a")
	ts.awaitDeadLetters(t, schemas[0])
	ts.verifyOnce(t)
}

func TestAuditAndReplay(t *testing.T) {
	t.Parallel()
	ts := newPooledTenants(t, 2)
	ts.useMinimalRole(t)
	ts.start(t)
	ts.publishRounds(t, 3, ts.schemas...)
	ts.verifyOnce(t)
	if report := ts.run(t, "audit --json --pipeline t_02.outbox"); !strings.Contains(report, `"found": 3`) {
		t.Errorf("the audit did not find 3 events:\n%s", report)
	}

	ts.run(t, "replay --all --pipeline t_02.outbox")
	if n := ts.verify(t); n != 3 {
		t.Errorf("%d events were replayed, want 3", n)
	}
}

func TestDeleteModeEmptiesTheTables(t *testing.T) {
	t.Parallel()
	ts := newPooledTenants(t, workers+1, "RELAY_AFTER_PUBLISH=delete", "POLLING_INTERVAL=1m")
	ts.useMinimalRole(t)
	stop := ts.startLoad(t)
	p := ts.startAwake(t)
	ts.publishRounds(t, wakeRounds, ts.schemas...)
	stop()
	ts.verifyOnce(t)
	ts.expect(t, "0", ts.countRows("true"))
	expectNoAlarm(t, p)
}
