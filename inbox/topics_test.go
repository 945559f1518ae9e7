package inbox_test

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/inbox"
)

// None of the topics exists, so the client's metadata cannot show what it subscribes to.
func TestPassRetriesOnlyItsOwnTopics(t *testing.T) {
	for name, test := range map[string]struct {
		opts    []kgo.Opt
		skipped string
	}{
		"names":      {[]kgo.Opt{kgo.ConsumeTopics("orders", "pay")}, "payments orders.test users"},
		"patterns":   {[]kgo.Opt{kgo.ConsumeTopics("orders", "^pay"), kgo.ConsumeRegex()}, "users"},
		"exclusions": {[]kgo.Opt{kgo.ConsumeTopics(".*"), kgo.ConsumeRegex(), kgo.ConsumeExcludeTopics("test$", "^u")}, "orders.test users"},
	} {
		t.Run(name, func(t *testing.T) {
			env := newEnv(t)
			env.db.Exec(t, `SELECT inbox_set_aside('billing', 'of ' || topic, topic, 'a', null, null, 'bug')
				FROM unnest('{payments, orders.test, "", users, orders}'::text[]) topic`)
			log, output := captureLog()
			env.start(t, inbox.Consumer[pgx.Tx]{Log: log}, test.opts...)
			output.await(t, "dead letters retried")

			got := env.db.Text(t, `SELECT coalesce(string_agg(topic, ' ' ORDER BY id), '') FROM inbox_dead_letter WHERE attempts = 1`)
			if got != test.skipped {
				t.Errorf("skipped %q, want %q", got, test.skipped)
			}
			if strings.Contains(output.String(), unreadTopic) {
				t.Errorf("the warning came before other consumers had time to start:\n%s", output)
			}
		})
	}
}

const unreadTopic = "no Consumer of this Inbox reads"

func TestTopicThatNoConsumerReadsIsLogged(t *testing.T) {
	env := newEnv(t)
	in, err := inbox.New(env.conn, inbox.Config{Consumer: "billing"})
	check(t, err)
	in.SetWarnAfter(0)

	// runPass stores two events of each topic, and starts a consumer of the first.
	runPass := func(topics ...string) (logged string, stop func()) {
		for _, topic := range topics {
			env.db.Exec(t, `SELECT inbox_set_aside('billing', gen_random_uuid()::text, '`+topic+`', null, null, null, 'bug') FROM generate_series(1, 2)`)
		}

		log, output := captureLog()
		stop = startConsumer(t, inbox.Consumer[pgx.Tx]{Inbox: in, Handle: new(outage).handle, Log: log}, env.broker, kgo.ConsumeTopics(topics[0]))
		output.await(t, "dead letters retried")
		return output.String(), stop
	}

	_, stopPayments := runPass("payments")
	logged, _ := runPass("orders", "renamed")
	if strings.Count(logged, unreadTopic) != 1 || !strings.Contains(logged, "topic=renamed") {
		t.Fatalf("want one warning, for the topic renamed:\n%s", logged)
	}

	stopPayments()
	logged, _ = runPass("users")
	if strings.Count(logged, unreadTopic) != 1 || !strings.Contains(logged, "topic=payments") {
		t.Fatalf("want one warning, for the topic of the stopped consumer:\n%s", logged)
	}

	env.start(t, inbox.Consumer[pgx.Tx]{}, kgo.ConsumeTopics("renamed"))
	env.await(t, claimCount+` WHERE topic = 'renamed'`, "2")
}
