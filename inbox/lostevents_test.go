//go:build unix

package inbox_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/inbox"
	"walrelay/test/harness"
	"walrelay/test/staterow"
)

const skippedAsLost = "event skipped"

// createOutbox creates an outbox with serial event ids, and what its relay stores about it.
func (env *rewindEnv) createOutbox(t *testing.T) {
	env.db.Exec(t, fmt.Sprintf(`CREATE TABLE outbox (id bigint PRIMARY KEY, created_at timestamptz NOT NULL DEFAULT clock_timestamp());
		CREATE TABLE walrelay_state (outbox text, shard int, snapshot text, updated_at timestamptz);
		INSERT INTO walrelay_state VALUES ('outbox', %s, '{"current": {"service": "shop", "variables": {"OUTBOX_COLUMN_EVENT_ID": "-"}}}')`, staterow.Settings))
}

// publish produces an event with the key own for each id, after inserting its row, and one with the key other from another outbox.
func (env *rewindEnv) publish(t *testing.T, ids ...int) {
	const rfc3339 = `to_json(created_at) #>> '{}'`
	var records []*kgo.Record
	for _, id := range ids {
		own := env.db.Text(t, fmt.Sprintf(`INSERT INTO outbox VALUES (%d) RETURNING %s`, id, rfc3339))
		other := env.db.Text(t, `SELECT `+rfc3339+` FROM now() created_at`)
		records = append(records,
			withHeaders(env.topic, "own", "event_id", fmt.Sprint(id), "created_at", own, "outbox_source", "shop/"+env.db.Name+"/public.outbox"),
			withHeaders(env.topic, "other", "event_id", fmt.Sprint(id), "created_at", other, "outbox_source", "shop/other/public.outbox"))
	}
	check(t, env.client.ProduceSync(t.Context(), records...).FirstErr())
}

func (env *rewindEnv) awaitIDs(t *testing.T, key, want string) {
	t.Helper()
	env.await(t, `SELECT string_agg(split_part(event, ':', 2), ' ' ORDER BY nr) FROM effects WHERE event LIKE '`+key+`:%'`, want)
}

// The consumer lagged at the failover: the events 2 and 3 survive without their effects, and the row of 3 was deleted after publishing.
func TestRewindSkipsOwnLostEvents(t *testing.T) {
	t.Parallel()
	env := newRewindEnv(t, crashableServer(t).Database(t), 100)
	env.createOutbox(t)
	stop := env.run(t, inbox.Consumer[pgx.Tx]{})
	env.publish(t, 1)
	env.await(t, `SELECT max(next_offset) FROM inbox_position`, "2")
	stop()
	env.publish(t, 2, 3)
	env.db.Exec(t, `DELETE FROM outbox WHERE id = 3`)

	loseCommits(t, env.db, func() {
		stop = env.run(t, inbox.Consumer[pgx.Tx]{})
		env.publish(t, 4, 5, 6)
		env.await(t, `SELECT max(next_offset) FROM inbox_position`, "12")
		stop()
	})
	env.awaitIDs(t, "own", "1")

	env.publish(t, 4, 5) // the missing row of 6 proves no more than that of 3
	env.run(t, inbox.Consumer[pgx.Tx]{})
	env.awaitIDs(t, "other", "1 2 3 4 5 6")
	env.awaitIDs(t, "own", "1 2 3 6 4 5")
	env.expectLogged(t, skippedAsLost, 2)
	awaitMetrics(t, env.registry, map[string]float64{"records_skipped_total/lost_transaction": 2})
}

func TestOwnEventsAfterTheRestoreOfADump(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct{ want, warning string }{
		"current functions":  {"1 3 2", skippedAsLost},
		"released functions": {"1 2 3", "cannot check whether this database"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			env := newRewindEnv(t, harness.Postgres(t).Database(t), 1)
			if strings.HasPrefix(name, "released") {
				env.installReleased(t)
			}
			env.createOutbox(t)
			stop := env.run(t, inbox.Consumer[pgx.Tx]{})
			env.publish(t, 1)
			env.await(t, `SELECT max(next_offset) FROM inbox_position`, "2")
			backup := env.backup(t)
			env.publish(t, 2, 3)
			env.await(t, `SELECT max(next_offset) FROM inbox_position`, "6")
			stop()

			env.db.Exec(t, recreatePositions+backup+`; DELETE FROM outbox WHERE id > 1`)
			env.publish(t, 2)
			env.run(t, inbox.Consumer[pgx.Tx]{})
			env.await(t, `SELECT max(next_offset) FROM inbox_position`, "8")
			env.awaitIDs(t, "own", test.want)
			env.awaitIDs(t, "other", "1 2 3")
			env.output.await(t, test.warning)
		})
	}
}
