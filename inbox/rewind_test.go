package inbox_test

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/inbox"
	"walrelay/internal/localdev"
	"walrelay/test/harness"
)

func TestRewindAfterRestore(t *testing.T) {
	singlyAndInBatches(t, func(t *testing.T, env *rewindEnv) {
		backup, stop := env.lose20(t)
		stop()
		env.db.Exec(t, backup)

		env.add(t, 20)
		stop = env.run(t, inbox.Consumer[pgx.Tx]{Keep: time.Hour})
		env.awaitEffects(t, "false")
		stop()

		env.run(t, inbox.Consumer[pgx.Tx]{})
		env.consume(t)
		env.awaitEffects(t, "false")
		env.expectLogged(t, rewinding, 1)
		env.expectLogged(t, "level=", 1)
		awaitMetrics(t, env.registry, map[string]float64{"rewinds_total/rewound": 2})
	})
}

// The topic had no events at the time of the backup, which therefore has no position.
func TestRewindToTheFirstEvent(t *testing.T) {
	singlyAndInBatches(t, func(t *testing.T, env *rewindEnv) {
		stop := env.run(t, inbox.Consumer[pgx.Tx]{})
		env.await(t, `SELECT count(*) FROM inbox_position`, "1")
		backup := env.backup(t)
		env.consume(t)
		stop()

		env.db.Exec(t, backup)
		env.run(t, inbox.Consumer[pgx.Tx]{})
		env.awaitEffects(t, "false")
	})
}

// No event arrives, and nothing but the positions shows the loss.
func TestRewindOfAnIdleConsumer(t *testing.T) {
	singlyAndInBatches(t, func(t *testing.T, env *rewindEnv) {
		backup, _ := env.lose20(t)
		env.db.Exec(t, backup)
		env.awaitEffects(t, "false")
		env.expectLogged(t, rewinding, 1)
	})
}

// The server restarts without its last commits. Only its start time shows that, because no position has been stored.
func TestLossBetweenTwoCommits(t *testing.T) {
	t.Parallel()
	server := harness.Fresh(t, harness.NoSync())
	db := server.Database(t)
	env := newRewindEnv(t, db, 1)
	env.run(t, inbox.Consumer[pgx.Tx]{}, neverCommit)
	env.add(t, 20)
	env.awaitEffects(t, "false")
	backup := env.backup(t)
	env.add(t, 20)
	env.awaitEffects(t, "false")

	db.Exec(t, backup)
	check(t, server.Control().Restart(t.Context(), localdev.Fast))
	env.add(t, 20)
	env.awaitEffects(t, "false")
	env.expectLogged(t, rewinding, 1)
}

// The consumer cannot tell that nothing is lost, but must not claim the opposite.
func TestRewindAfterAPlainRestart(t *testing.T) {
	t.Parallel()
	server := harness.Fresh(t, harness.NoSync())
	rewinds := newRewindEnv(t, server.Database(t), 1)
	disabled := newRewindEnv(t, server.Database(t), 1)
	resetsToEnd := newRewindEnv(t, server.Database(t), 1)
	rewinds.run(t, inbox.Consumer[pgx.Tx]{}, neverCommit)
	disabled.run(t, inbox.Consumer[pgx.Tx]{DisableRewind: true}, neverCommit)
	resetsToEnd.run(t, inbox.Consumer[pgx.Tx]{}, neverCommit, kgo.ConsumeStartOffset(kgo.NewOffset().AtStart()), kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()))
	envs := []*rewindEnv{rewinds, disabled, resetsToEnd}
	for _, env := range slices.Repeat(envs, 2) { // the first positions may cover the first round
		env.add(t, 20)
		env.awaitEffects(t, "false")
	}

	check(t, server.Control().Restart(t.Context(), localdev.Fast))
	for _, env := range envs {
		env.add(t, 20)
		env.awaitEffects(t, "false")
		env.expectLogged(t, "has been restarted or replaced", 1)
		env.expectLogged(t, "is behind", 0)
		env.expectLogged(t, "level=ERROR", 0)
	}
	disabled.expectLogged(t, notRewinding, 1)
	resetsToEnd.expectLogged(t, notRewinding, 1)
}

// The new name has neither a position nor claims, so a rewind would handle every event again.
func TestNoRewindOfARenamedConsumer(t *testing.T) {
	t.Parallel()
	env := newRewindEnv(t, harness.Postgres(t).Database(t), 1)
	stop := env.run(t, inbox.Consumer[pgx.Tx]{})
	env.consume(t)
	stop()

	env.consumer = "invoicing"
	env.run(t, inbox.Consumer[pgx.Tx]{})
	env.consume(t)
	if got := env.db.Text(t, `SELECT count(*) FROM effects`); got != "40" {
		t.Errorf("40 events had %s effects", got)
	}
	env.expectLogged(t, "level=", 0)
}

// An event is dead-lettered on the new server only after the earlier ones of its key have returned.
func TestFailoverDuringAHandler(t *testing.T) {
	singlyAndInBatches(t, func(t *testing.T, env *rewindEnv) {
		hang := newBarrier()
		env.run(t, inbox.Consumer[pgx.Tx]{Tries: 1, Handle: func(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
			if e.ID == "40" {
				return errors.Join(hang.wait(ctx), errBug)
			}
			return recordEffect(ctx, tx, e)
		}}, neverCommit)
		env.add(t, 20)
		env.awaitEffects(t, "false")
		backup := env.backup(t)
		env.add(t, 20)
		env.awaitEffects(t, "false")
		env.add(t, 1)
		hang.await(t, 1)

		env.failOver(t, backup)
		close(hang.open)
		env.add(t, 19)
		env.awaitEffects(t, "n >= 40 AND n % 4 = 0")
		env.await(t, deadLetterIDs, "40 44 48 52 56")
	})
}

// An idle consumer's next transaction compares the positions, and all partitions depend on that.
func TestRewindAfterADeadConnection(t *testing.T) {
	t.Parallel()
	env := newRewindEnv(t, harness.Postgres(t).Database(t), 1)
	backup, _ := env.lose20(t)

	env.deadConn.Store(true)
	harness.Eventually(t, "the dead connection was in use", func() bool { return !env.deadConn.Load() })
	env.failOver(t, backup)
	env.consume(t)
	env.awaitEffects(t, "false")
}

// The first consumer hands over offsets that it has not stored, and the database then loses those events.
func TestRewindAfterRebalance(t *testing.T) {
	singlyAndInBatches(t, func(t *testing.T, env *rewindEnv) {
		stop := env.run(t, inbox.Consumer[pgx.Tx]{}, neverCommit)
		env.add(t, 20)
		env.awaitEffects(t, "false")
		backup := env.backup(t)
		env.add(t, 20)
		env.awaitEffects(t, "false")

		env.failOver(t, backup)
		var assigned atomic.Bool
		env.run(t, inbox.Consumer[pgx.Tx]{}, kgo.OnPartitionsAssigned(func(_ context.Context, _ *kgo.Client, partitions map[string][]int32) {
			assigned.CompareAndSwap(false, len(partitions) > 0)
		}))
		harness.Eventually(t, "the second consumer had a partition", assigned.Load)
		stop()
		env.consume(t)
		env.awaitEffects(t, "false")
	})
}

func TestResetOfOffsetsIsObeyed(t *testing.T) {
	singlyAndInBatches(t, func(t *testing.T, env *rewindEnv) {
		stop := env.run(t, inbox.Consumer[pgx.Tx]{})
		env.consume(t)
		stop()

		// One reset preserves the metadata, and the other does not.
		env.add(t, 20)
		reset := kadm.Offsets{}
		reset.Add(kadm.Offset{Topic: env.topic, Partition: 0, At: 20, LeaderEpoch: -1, Metadata: env.offsets(t)[env.topic][0].Metadata})
		reset.Add(kadm.Offset{Topic: env.topic, Partition: 1, At: 20, LeaderEpoch: -1})
		check(t, env.admin.CommitAllOffsets(t.Context(), env.topic, reset))

		for range 2 {
			stop = env.run(t, inbox.Consumer[pgx.Tx]{}, neverCommit)
			env.add(t, 20)
			env.awaitEffects(t, "n BETWEEN 20 AND 39")
			stop()
		}
		env.expectLogged(t, notRewinding, 1)
		env.expectLogged(t, rewinding, 0)
	})
}

// The old topic's position is ahead of the new one's at the time of the backup.
func TestRewindOfARecreatedTopic(t *testing.T) {
	singlyAndInBatches(t, func(t *testing.T, env *rewindEnv) {
		stop := env.run(t, inbox.Consumer[pgx.Tx]{})
		env.consume(t)
		stop()
		backup := env.backup(t)

		_, err := env.admin.DeleteTopic(t.Context(), env.topic)
		check(t, err)
		harness.Eventually(t, "the offsets were deleted", func() bool { return len(env.offsets(t)) == 0 })
		env.kafka.CreateTopic(t, env.topic, 2)
		env.connectToKafka(t)

		stop = env.run(t, inbox.Consumer[pgx.Tx]{})
		env.add(t, 40)
		env.awaitCommit(t, 20)
		stop()
		env.expectLogged(t, "level=", 0)

		env.db.Exec(t, backup)
		env.run(t, inbox.Consumer[pgx.Tx]{})
		env.awaitEffects(t, "false")
	})
}

func TestRewindIsRefused(t *testing.T) {
	t.Parallel()
	for reason, test := range map[string]struct {
		consumer inbox.Consumer[pgx.Tx]
		opts     []kgo.Opt
		change   string
	}{
		"DisableRewind":      {consumer: inbox.Consumer[pgx.Tx]{DisableRewind: true}},
		"ConsumeResetOffset": {opts: []kgo.Opt{kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd())}},
		"Keep":               {consumer: inbox.Consumer[pgx.Tx]{Keep: time.Hour}, change: `UPDATE inbox_position SET stored_at = now() - interval '2 hours'`},
		"limit of a prune":   {change: `SELECT inbox_prune_consumer('billing', '0 s')`},
		"another database":   {change: `DELETE FROM inbox_position`},
	} {
		t.Run(reason, func(t *testing.T) {
			t.Parallel()
			env := newRewindEnv(t, harness.Postgres(t).Database(t), 1)
			backup, stop := env.lose20(t)
			stop()

			env.db.Exec(t, backup+";"+test.change)
			env.run(t, test.consumer, test.opts...)
			awaitMetrics(t, env.registry, map[string]float64{"rewinds_total/refused": 2, "rewinds_total/rewound": 0})
			env.consume(t)
			env.awaitEffects(t, "n BETWEEN 20 AND 39")
			env.expectLogged(t, "level=ERROR", 1)
			env.expectLogged(t, reason, 1)
		})
	}
}

// The start offset applies only to a partition without a commit.
func TestRewindToDeletedRecords(t *testing.T) {
	t.Parallel()
	for warning, lookupFails := range map[string]bool{"events may be missing": false, "cannot check whether": true} {
		t.Run(warning, func(t *testing.T) {
			t.Parallel()
			env := newRewindEnv(t, harness.Postgres(t).Database(t), 1)
			backup, stop := env.lose20(t)
			stop()

			deleted := kadm.Offsets{}
			deleted.AddOffset(env.topic, 0, 15, -1)
			responses, err := env.admin.DeleteRecords(t.Context(), deleted)
			check(t, errors.Join(err, responses.Error()))

			env.db.Exec(t, backup)
			env.add(t, 20)
			var failing atomic.Bool
			failing.Store(lookupFails)
			env.run(t, inbox.Consumer[pgx.Tx]{}, append(failListOffsets(&failing), kgo.ConsumeStartOffset(kgo.NewOffset().AtEnd()))...)
			env.output.await(t, warning)
			failing.Store(false)
			env.awaitEffects(t, "n BETWEEN 20 AND 29 AND n % 2 = 0")
			env.expectLogged(t, warning, 1)
		})
	}
}

func TestRewindWithTheReleasedFunctions(t *testing.T) {
	singlyAndInBatches(t, func(t *testing.T, env *rewindEnv) {
		env.installReleased(t)
		backup, _ := env.lose20(t)
		env.db.Exec(t, backup)
		env.awaitEffects(t, "false")
		env.expectLogged(t, rewinding, 1)
	})
}

func TestConsumerWorksWithoutPositions(t *testing.T) {
	t.Parallel()
	for remedy, damage := range map[string]string{
		"walrelay migrate inbox": `DROP FUNCTION inbox_positions; DROP TABLE inbox_position`,
		"23514":                  `ALTER TABLE inbox_position ADD CHECK (consumer = '')`,
	} {
		t.Run(remedy, func(t *testing.T) {
			t.Parallel()
			env := newRewindEnv(t, harness.Postgres(t).Database(t), 1)
			env.db.Exec(t, damage)

			env.run(t, inbox.Consumer[pgx.Tx]{})
			env.consume(t)
			env.awaitEffects(t, "false")
			env.output.await(t, remedy)

			env.db.Exec(t, `ALTER TABLE IF EXISTS inbox_position DROP CONSTRAINT IF EXISTS inbox_position_consumer_check`)
			installInbox(t, env.db)
			env.await(t, `SELECT sum(next_offset) FROM inbox_position`, "20")
			env.expectLogged(t, "rewinding", 0)
		})
	}
}

// The consumer's only connection hangs, so no position can be stored.
func TestShutdownDoesNotWaitForTheDatabase(t *testing.T) {
	env := newEnv(t)
	env.conn = env.db.Connect(t)
	env.produce(t, record("a", "1"), record("a", "2"))
	hang := newGate("2")
	stop := env.start(t, inbox.Consumer[pgx.Tx]{Handle: hang.handle}, kgo.AutoCommitInterval(100*time.Millisecond))
	harness.Eventually(t, "the handler hung", hang.entered.Load)

	stop()
	if got := env.committedOffset(t); got != 1 {
		t.Errorf("committed offset %d, want 1", got)
	}
}

// After a crash, a missing or deleted offset would make these consumers skip to another one.
func TestPeriodicCommitDoesNotWaitForTheDatabase(t *testing.T) {
	for name, opts := range map[string][]kgo.Opt{
		"start": {kgo.ConsumeStartOffset(kgo.NewOffset().AtEnd().Relative(-2))},
		"reset": {kgo.ConsumeStartOffset(kgo.NewOffset().AtStart()), kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd())},
	} {
		t.Run(name, func(t *testing.T) {
			env := newEnv(t)
			env.conn = env.db.Connect(t)
			env.produce(t, record("a", "1"), record("a", "2"))
			hang := newGate("2")
			env.start(t, inbox.Consumer[pgx.Tx]{Handle: hang.handle}, append(opts, kgo.AutoCommitInterval(100*time.Millisecond))...)
			harness.Eventually(t, "the handler hung", hang.entered.Load)
			harness.Eventually(t, "the first event was committed", func() bool { return env.committedOffset(t) == 1 })
		})
	}
}

// The commits of such a consumer do not wait for the stored positions, but must still have the proof.
func TestRewindWithAnotherStartOffset(t *testing.T) {
	t.Parallel()
	env := newRewindEnv(t, harness.Postgres(t).Database(t), 1)
	start := kgo.ConsumeStartOffset(kgo.NewOffset().At(0))
	stop := env.run(t, inbox.Consumer[pgx.Tx]{}, start)
	env.consume(t)
	backup := env.backup(t)
	env.consume(t)
	stop()

	env.failOver(t, backup)
	env.run(t, inbox.Consumer[pgx.Tx]{}, start)
	env.awaitEffects(t, "false")
}

// The caller's hooks see the offsets, may choose another start, and keep the proof if they commit.
func TestRewindWithTheCallersHooks(t *testing.T) {
	t.Parallel()
	env := newRewindEnv(t, harness.Postgres(t).Database(t), 1)
	var committed atomic.Bool
	stop := env.run(t, inbox.Consumer[pgx.Tx]{}, kgo.OnPartitionsRevoked(func(ctx context.Context, client *kgo.Client, _ map[string][]int32) {
		client.CommitOffsetsSync(ctx, client.CommittedOffsets(), nil)
	}), kgo.AutoCommitCallback(func(*kgo.Client, *kmsg.OffsetCommitRequest, *kmsg.OffsetCommitResponse, error) { committed.Store(true) }))
	env.consume(t)
	harness.Eventually(t, "the callback ran", committed.Load)
	backup := env.backup(t)
	env.consume(t)
	stop()

	env.db.Exec(t, backup)
	var fetched atomic.Bool
	env.run(t, inbox.Consumer[pgx.Tx]{}, kgo.OnOffsetsFetched(func(context.Context, *kgo.Client, *kmsg.OffsetFetchResponse) error {
		fetched.Store(true)
		return nil
	}), kgo.AdjustFetchOffsetsFn(func(_ context.Context, starts map[string]map[int32]kgo.Offset) (map[string]map[int32]kgo.Offset, error) {
		starts[env.topic][0] = kgo.NewOffset().At(15)
		return starts, nil
	}))
	env.awaitEffects(t, "n BETWEEN 20 AND 29 AND n % 2 = 0")
	if !fetched.Load() {
		t.Error("OnOffsetsFetched was not called")
	}
}
