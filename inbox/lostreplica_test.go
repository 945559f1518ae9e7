package inbox_test

import (
	"os"
	"regexp"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/inbox"
	"walrelay/test/harness"
)

// lostReplicaAdvice returns the first group of pattern in the manual's section on lost replicas.
func lostReplicaAdvice(t *testing.T, pattern string) string {
	t.Helper()
	page, err := os.ReadFile("../docs/events/go.md")
	check(t, err)

	match := regexp.MustCompile("(?s)### If a replica is lost.*?" + pattern).FindSubmatch(page)
	if match == nil {
		t.Fatalf("the section has no %s", pattern)
	}
	return string(match[1])
}

func TestWaitForALostReplicaIsLogged(t *testing.T) {
	for name, abandoned := range map[string]string{
		"claim":       `SELECT inbox_claim('billing', '1', 'orders', 'a')`,
		"dead letter": `SELECT inbox_set_aside('billing', '1', 'orders', 'a', null, null, 'bug')`,
	} {
		t.Run(name, func(t *testing.T) {
			env := newEnv(t)
			_, err := env.db.Connect(t).Exec(t.Context(), "BEGIN;"+abandoned)
			check(t, err)
			env.produce(t, record("a", "1"))

			in, err := inbox.New(env.conn, inbox.Config{Consumer: "billing"})
			check(t, err)
			in.SetWarnAfter(time.Second)
			log, output := captureLog()
			startConsumer(t, inbox.Consumer[pgx.Tx]{Inbox: in, Handle: new(outage).handle, Tries: 1, Log: log}, env.broker)
			output.await(t, `idle_in_transaction_session_timeout" event_id=1 topic=orders`)

			blockers := lostReplicaAdvice(t, "```sql(.*?);")
			env.await(t, "SELECT count(pg_terminate_backend(pid)) FROM ("+blockers+") blockers", "1")
			env.await(t, deadLetterCount, "1")
		})
	}
}

// To PostgreSQL, a handler that hangs looks like a lost machine: its session stays idle in a transaction.
func TestIdleTimeoutReleasesTheClaimOfALostReplica(t *testing.T) {
	env := newEnv(t)
	env.produce(t, record("a", "1"), record("a", "2"))
	pool, err := pgxpool.New(t.Context(), env.db.URL()+"&"+lostReplicaAdvice(t, `\?(\w+)=`)+"=2s")
	check(t, err)
	t.Cleanup(pool.Close)
	in, err := inbox.New(pool, inbox.Config{Consumer: "billing"})
	check(t, err)

	// The range balancer assigns the only partition to the lowest instance id.
	balancer := kgo.Balancers(kgo.RangeBalancer())
	lost := newGate("1")
	startConsumer(t, inbox.Consumer[pgx.Tx]{Inbox: in, Handle: lost.handle}, env.broker, balancer, kgo.InstanceID("2"))
	harness.Eventually(t, "the handler hung", lost.entered.Load)

	env.start(t, inbox.Consumer[pgx.Tx]{}, balancer, kgo.InstanceID("1"))
	env.await(t, orderedEffects, "a:1 a:2")
}
