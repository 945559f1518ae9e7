//go:build unix

package inbox_test

import (
	"strconv"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/inbox"
	"walrelay/test/harness"
	"walrelay/test/staterow"
)

// recreatePositions gives the table a new file, as a restore does.
const recreatePositions = `TRUNCATE inbox_position;`

// The first claim of the new events waits for the restore's locks, and so does the comparison, until its timeout.
func TestRestoreInOneTransaction(t *testing.T) {
	singlyAndInBatches(t, func(t *testing.T, env *rewindEnv) {
		backup, _ := env.lose20(t)
		restore := env.db.Connect(t)
		_, err := restore.Exec(t.Context(), `BEGIN; LOCK inbox, inbox_position`)
		check(t, err)

		env.add(t, 20)
		env.output.await(t, "end the transaction")
		_, err = restore.Exec(t.Context(), recreatePositions+backup+`; COMMIT`)
		check(t, err)
		env.awaitEffects(t, "false")
	})
}

// The consumer starts during the restore, and must not take the failed comparison for a missing feature.
func TestNoEventIsHandledDuringARestore(t *testing.T) {
	t.Parallel()
	for warning, restore := range map[string]struct{ begin, end string }{
		"end the transaction": {`BEGIN; LOCK inbox_position`, `COMMIT`},
		"unless a restore is running, install": {`DELETE FROM inbox_position; ALTER TABLE inbox_position DROP CONSTRAINT inbox_position_pkey`,
			`ALTER TABLE inbox_position ADD PRIMARY KEY (consumer, consumer_group, topic, topic_id, partition)`},
	} {
		t.Run(warning, func(t *testing.T) {
			t.Parallel()
			env := newRewindEnv(t, harness.Postgres(t).Database(t), 1)
			backup, stop := env.lose20(t)
			stop()
			conn := env.db.Connect(t)
			_, err := conn.Exec(t.Context(), restore.begin)
			check(t, err)

			env.add(t, 20)
			env.run(t, inbox.Consumer[pgx.Tx]{})
			env.output.await(t, warning)
			env.awaitEffects(t, "n >= 40")

			_, err = conn.Exec(t.Context(), backup+";"+restore.end)
			check(t, err)
			env.awaitEffects(t, "false")
		})
	}
}

// crashableServer has asynchronous commits, which loseCommits can lose.
func crashableServer(t *testing.T) *harness.Server {
	return harness.Fresh(t, harness.NoSync(), harness.Setting("synchronous_commit", "off"), harness.Setting("autovacuum", "off"),
		harness.Setting("bgwriter_lru_maxpages", "0"), harness.Setting("wal_buffers", "16MB"))
}

// loseCommits crashes a process of the server, which keeps its start time, and loses what is committed during the call of do.
func loseCommits(t *testing.T, db *harness.Database, do func()) {
	db.Exec(t, `CHECKPOINT; BEGIN; SET LOCAL synchronous_commit = on; CREATE TEMP TABLE last_commit () ON COMMIT DROP; COMMIT`)
	const walWriter = `SELECT pid FROM pg_stat_activity WHERE backend_type = 'walwriter' AND wait_event = 'WalWriterMain'`
	db.Eventually(t.Context(), t, "true", `SELECT EXISTS (`+walWriter+`)::text`)
	pid, err := strconv.Atoi(db.Text(t, walWriter))
	check(t, err)

	check(t, syscall.Kill(pid, syscall.SIGSTOP))
	func() {
		defer syscall.Kill(pid, syscall.SIGKILL)
		do()
	}()

	harness.Eventually(t, "the server had recovered", func() bool {
		conn, err := pgx.Connect(t.Context(), db.URL())
		if err != nil {
			return false
		}
		defer conn.Close(t.Context())

		var successor int
		return conn.QueryRow(t.Context(), walWriter).Scan(&successor) == nil && successor != pid
	})
}

// No position has been stored since the lost events, so a comparison of the offsets alone shows nothing.
func TestRewindAfterTheCrashOfABackend(t *testing.T) {
	t.Parallel()
	env := newRewindEnv(t, crashableServer(t).Database(t), 1)
	env.run(t, inbox.Consumer[pgx.Tx]{}, neverCommit)
	env.add(t, 20)
	env.awaitEffects(t, "false")

	loseCommits(t, env.db, func() {
		env.add(t, 20)
		env.awaitEffects(t, "false")
	})
	env.awaitEffects(t, "n >= 20")

	env.add(t, 20)
	env.awaitEffects(t, "false")
	env.expectLogged(t, rewinding, 1)
}

// withoutFunction returns an environment whose consumer may not call a built-in function.
func withoutFunction(t *testing.T, name string) *rewindEnv {
	db := harness.Postgres(t).Database(t)
	env := newRewindEnv(t, db, 1)
	role := harness.Name(t)
	db.Exec(t, `CREATE ROLE `+role+`; GRANT ALL ON effects TO `+role+`; GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA public TO `+role+`;
		REVOKE EXECUTE ON FUNCTION `+name+` FROM PUBLIC`)
	t.Cleanup(func() { db.DropRole(t, role) })
	env.connect(t, db.URL()+"&role="+role)
	return env
}

func TestConsumerWorksWithoutIdentifyingTheServer(t *testing.T) {
	t.Parallel()
	env := withoutFunction(t, "pg_relation_filepath")
	env.run(t, inbox.Consumer[pgx.Tx]{})
	env.consume(t)
	env.awaitEffects(t, "false")
}

func TestRewindWithoutTheStatistics(t *testing.T) {
	t.Parallel()
	env := withoutFunction(t, "pg_stat_get_archiver")
	backup, _ := env.lose20(t)
	env.db.Exec(t, backup)
	env.awaitEffects(t, "false")
	env.expectLogged(t, "level=", 1)
}

// An outbox on another server can have the same source as the consumer's own, and earlier rows with the same serial ids.
func TestRewindRepeatsTheEventsOfANamesakeOutbox(t *testing.T) {
	t.Parallel()
	env := newRewindEnv(t, harness.Postgres(t).Database(t), 1)
	env.db.Exec(t, `CREATE TABLE outbox AS SELECT generate_series(1, 3)::bigint AS id, now() AS created_at; ALTER TABLE outbox ADD PRIMARY KEY (id);
		CREATE TABLE walrelay_state AS SELECT 'outbox' AS outbox, `+staterow.Settings+` AS shard, now() AS updated_at,
			'{"current": {"service": "shop", "variables": {"OUTBOX_COLUMN_EVENT_ID": "-"}}}' AS snapshot`)
	handle := func(id string) {
		r := withHeaders(env.topic, "a", "event_id", id, "created_at", "2026-01-01T00:00:00Z", "outbox_source", "shop/"+env.db.Name+"/public.outbox")
		check(t, env.client.ProduceSync(t.Context(), r).FirstErr())
		env.await(t, `SELECT max(next_offset) FROM inbox_position`, id)
	}

	stop := env.run(t, inbox.Consumer[pgx.Tx]{})
	handle("1")
	backup := env.backup(t)
	handle("2")
	stop()

	env.db.Exec(t, recreatePositions+backup)
	env.run(t, inbox.Consumer[pgx.Tx]{})
	handle("3")
	env.await(t, `SELECT string_agg(split_part(event, ':', 2), ' ' ORDER BY nr) FROM effects`, "1 2 3")
}
