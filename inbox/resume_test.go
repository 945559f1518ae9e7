package inbox_test

import (
	"errors"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/inbox"
	"walrelay/test/harness"
)

const (
	mayBeMissing = "events may be missing"
	noOffsets    = "the group has no offsets"
)

// deleteRecords deletes the records of both partitions before offset.
func (env *rewindEnv) deleteRecords(t *testing.T, offset int64) {
	deleted := kadm.Offsets{}
	deleted.AddOffset(env.topic, 0, offset, -1)
	deleted.AddOffset(env.topic, 1, offset, -1)
	responses, err := env.admin.DeleteRecords(t.Context(), deleted)
	check(t, errors.Join(err, responses.Error()))
}

func (env *rewindEnv) expireOffsets(t *testing.T) {
	harness.Eventually(t, "the group was deleted", func() bool {
		_, err := env.admin.DeleteGroup(t.Context(), env.topic)
		return err == nil
	})
}

// stoppedAfter20 returns a consumer that has handled the offsets 0 to 9 of both partitions. Only its shutdown has stored that.
func stoppedAfter20(t *testing.T) *rewindEnv {
	t.Parallel()
	env := newRewindEnv(t, harness.Postgres(t).Database(t), 1)
	env.add(t, 20)
	stop := env.run(t, inbox.Consumer[pgx.Tx]{ShutdownTimeout: time.Minute}, neverCommit)
	env.awaitEffects(t, "false")
	stop()
	env.await(t, `SELECT sum(next_offset) FROM inbox_position`, "20")
	return env
}

func TestDeletedRecordsAreReported(t *testing.T) {
	for name, later := range map[string]int{"with later records": 20, "without": 0} {
		t.Run(name, func(t *testing.T) {
			env := stoppedAfter20(t)
			env.add(t, 20+later)
			env.deleteRecords(t, 20)

			stop := env.run(t, inbox.Consumer[pgx.Tx]{})
			env.output.await(t, "topic="+env.topic+" partition=1 from=10 to=19")
			env.await(t, `SELECT sum(next_offset) FROM inbox_position`, strconv.Itoa(40+later))
			stop()

			env.run(t, inbox.Consumer[pgx.Tx]{})
			env.consume(t)
			env.awaitEffects(t, "n BETWEEN 20 AND 39")
			env.expectLogged(t, mayBeMissing, 2)
			awaitMetrics(t, env.registry, map[string]float64{"records_skipped_total/deleted": 20})
		})
	}
}

func TestWhatIsNoGap(t *testing.T) {
	reset := func(offset int64) func(*testing.T, *rewindEnv) {
		return func(t *testing.T, env *rewindEnv) {
			offsets := kadm.Offsets{}
			offsets.AddOffset(env.topic, 0, offset, -1)
			offsets.AddOffset(env.topic, 1, offset, -1)
			check(t, env.admin.CommitAllOffsets(t.Context(), env.topic, offsets))
		}
	}

	for name, change := range map[string]func(*testing.T, *rewindEnv){
		"only handled records are deleted": func(*testing.T, *rewindEnv) {},
		"a reset to deleted records":       reset(0),
		"a reset forwards":                 reset(15),
		"a new group": func(t *testing.T, env *rewindEnv) {
			env.expireOffsets(t)
			env.db.Exec(t, `DELETE FROM inbox_position WHERE consumer <> ''`)
			env.deleteRecords(t, 15)
		},
	} {
		t.Run(name, func(t *testing.T) {
			env := stoppedAfter20(t)
			env.add(t, 20)
			env.deleteRecords(t, 10)
			change(t, env)

			env.run(t, inbox.Consumer[pgx.Tx]{})
			env.consume(t)
			env.expectLogged(t, mayBeMissing, 0)
		})
	}
}

func TestExpiredOffsetsWithPrunedClaims(t *testing.T) {
	const age = `UPDATE inbox SET processed_at = processed_at - interval '2 hours';`
	for name, test := range map[string]struct {
		prune string
		keep  time.Duration
	}{
		"pruned earlier":      {prune: age + `SELECT inbox_prune('1 hour')`},
		"pruned at the start": {prune: age, keep: time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			env := stoppedAfter20(t)
			env.db.Exec(t, test.prune)
			env.expireOffsets(t)
			env.add(t, 20)

			stop := env.run(t, inbox.Consumer[pgx.Tx]{Keep: test.keep})
			env.awaitCommit(t, 20)
			env.awaitEffects(t, "false")
			env.expectLogged(t, env.topic+"/1 (position 10)", 1)
			stop()

			// The statement of the warning makes the consumer read the events of the pruned claims again.
			env.db.Exec(t, regexp.MustCompile(`statement="([^"]*)"`).FindStringSubmatch(env.output.String())[1])
			env.expireOffsets(t)
			env.run(t, inbox.Consumer[pgx.Tx]{})
			env.await(t, `SELECT count(*) FROM effects`, "60")
		})
	}
}

// Nothing was pruned, so the claims were deleted in order to handle the events again.
func TestExpiredOffsetsWithoutAPrune(t *testing.T) {
	env := stoppedAfter20(t)
	env.db.Exec(t, `TRUNCATE inbox, effects`)
	env.expireOffsets(t)

	env.run(t, inbox.Consumer[pgx.Tx]{Keep: time.Hour})
	env.awaitEffects(t, "false")
	env.expectLogged(t, env.topic+"/1 (position 10)", 1)
	env.expectLogged(t, mayBeMissing, 0)
}

func TestPositionBeyondTheLogIsNotUsed(t *testing.T) {
	env := stoppedAfter20(t)
	env.db.Exec(t, `TRUNCATE inbox, effects; UPDATE inbox_position SET next_offset = 11, pruned = true`)
	env.expireOffsets(t)

	env.run(t, inbox.Consumer[pgx.Tx]{})
	env.awaitEffects(t, "false")
	env.output.await(t, "starting like a new group")
}

func TestStartPastThePositionIsAGap(t *testing.T) {
	for name, test := range map[string]struct {
		start   kgo.Offset
		deleted int64
		reason  string
	}{
		"at the end":      {kgo.NewOffset().AtEnd(), 0, "start_offset"},
		"at an offset":    {kgo.NewOffset().At(20), 0, "start_offset"},
		"deleted records": {kgo.NewOffset().AtStart(), 20, "deleted"},
	} {
		t.Run(name, func(t *testing.T) {
			env := stoppedAfter20(t)
			env.add(t, 20)
			env.deleteRecords(t, test.deleted)
			env.expireOffsets(t)

			env.run(t, inbox.Consumer[pgx.Tx]{}, kgo.ConsumeStartOffset(test.start))
			env.output.await(t, noOffsets)
			if name == "at an offset" {
				env.add(t, 20)
			}
			awaitMetrics(t, env.registry, map[string]float64{"records_skipped_total/" + test.reason: 20})
			env.output.await(t, "partition=1 from=10 to=19")
			env.expectLogged(t, notRewinding, 0)
		})
	}
}

// Each transaction ends with a marker, and the last one is aborted.
func TestOffsetsPassTransactionMarkers(t *testing.T) {
	singlyAndInBatches(t, func(t *testing.T, env *rewindEnv) {
		env.client = env.kafka.Client(t, kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.TransactionalID(env.topic))
		transact := func(commit kgo.TransactionEndTry) {
			check(t, env.client.BeginTransaction())
			env.add(t, 20)
			check(t, env.client.EndTransaction(t.Context(), commit))
		}

		transact(kgo.TryCommit)
		stop := env.run(t, inbox.Consumer[pgx.Tx]{})
		env.awaitCommit(t, 11)
		transact(kgo.TryCommit)
		transact(kgo.TryAbort)
		env.awaitCommit(t, 33)
		stop()

		env.awaitCommit(t, 33)
		env.await(t, `SELECT sum(next_offset) FROM inbox_position`, "66")
		env.awaitEffects(t, "n >= 40")
		env.await(t, deadLetterCount, "0")
		env.expectLogged(t, "level=", 0)
	})
}
