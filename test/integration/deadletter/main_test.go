// Package deadletter tests dead letters, blocked keys and paused topics on real servers.
package deadletter

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

func TestMain(m *testing.M) { os.Exit(fixture.Run(m)) }

// each runs the test in both modes with both delivery guarantees.
func each(t *testing.T, test func(t *testing.T, f *fixture.Fixture), opts ...fixture.Option) {
	atLeastOnce(t, test, opts...)
	inBoth(t, "exactly-once", test, opts...)
}

func atLeastOnce(t *testing.T, test func(t *testing.T, f *fixture.Fixture), opts ...fixture.Option) {
	inBoth(t, "at-least-once", test, opts...)
}

func inBoth(t *testing.T, delivery string, test func(t *testing.T, f *fixture.Fixture), opts ...fixture.Option) {
	for _, mode := range []string{"wal", "polling"} {
		t.Run(mode+" "+delivery, func(t *testing.T) {
			t.Parallel()
			test(t, fixture.New(t,
				append([]fixture.Option{fixture.Set("RELAY_MODE", mode), fixture.Set("RELAY_DELIVERY", delivery), fixture.Set("POLLING_INTERVAL", "50ms")}, opts...)...))
		})
	}
}

func event(key string) oracle.Event { return fixture.Order(key) }

func poison(key string) oracle.Event {
	e := event(key)
	e.Topic = "not a topic"
	return e
}

// commit writes each event in a transaction of its own.
func commit(t *testing.T, w *oracle.Writer, events ...oracle.Event) {
	t.Helper()
	for _, e := range events {
		fixture.Commit(t, w, e)
	}
}

// awaitDeadLetters waits until the dead letters that are neither published nor discarded equal want,
// in order. Each is formatted as "key reason".
func awaitDeadLetters(t *testing.T, f *fixture.Fixture, want ...string) {
	t.Helper()
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, strings.Join(want, ", "),
		"SELECT coalesce(string_agg(letter_key || ' ' || letter_reason, ', ' ORDER BY letter), '') FROM "+f.Table.DeadLetters().SQL()+" WHERE letter_done_at IS NULL")
}

// sendRequest stores a retry or discard request and notifies the relay.
func sendRequest(t *testing.T, f *fixture.Fixture, request, where string) {
	t.Helper()
	f.DB.Exec(t,
		fmt.Sprintf(
			"UPDATE %s SET letter_request = '%s' WHERE letter_done_at IS NULL AND %s; SELECT pg_notify('walrelay_' || to_regclass('%s')::oid::bigint || '_ask', '')",
			f.Table.DeadLetters().SQL(), request, where, f.Table.SQL()))
}

// without returns the rows except those at the given indexes.
func without(all []oracle.Committed, indexes ...int) (rest []oracle.Committed) {
	gone := map[int]bool{}
	for _, i := range indexes {
		gone[i] = true
	}

	for i, c := range all {
		if !gone[i] {
			rest = append(rest, c)
		}
	}
	return rest
}
