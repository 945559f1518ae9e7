package monitor

import (
	"context"
	"fmt"

	"walrelay/postgres/leader"
	"walrelay/postgres/state"
)

// readSharding reports a shard count that differs from RELAY_SHARDS, and an unfinished change of it.
// A standby would not notice either, because it never gets the advisory lock.
func (smp *sampler) readSharding(ctx context.Context, s *sample) error {
	sharding, err := state.ShardingOf(&smp.outbox).Read(ctx, smp.conn, smp.server)
	if err != nil {
		return err
	}

	s.Sharding = shardingSample{mismatch: sharding.Check(&smp.outbox)}
	if s.Sharding.mismatch != nil {
		s.Sharding.toDo = []ToDo{{fmt.Sprintf("The table's shard count is %d, so a relay with these settings does not publish", sharding.Count),
			fmt.Sprintf("export RELAY_SHARDS=%d  # or, to change the count: walrelay reshard %d", sharding.Count, max(1, smp.outbox.Shard.Count))}}
	}
	if sharding.Unused != 0 {
		s.Sharding.toDo = append(s.Sharding.toDo, ToDo{"walrelay reshard has not finished: if it was interrupted, unused slots may retain WAL",
			fmt.Sprintf("walrelay reshard %d  # or the intended count", sharding.Count)})
	}

	return nil
}

type shardingSample struct {
	mismatch error
	toDo     []ToDo
}

func (smp *sampler) hasLeader(ctx context.Context) (bool, error) {
	if smp.outbox.Shard.Whole() {
		return leader.IsHeld(ctx, smp.conn, smp.server.TableOID)
	}
	holders, err := leader.ReadHolders(ctx, smp.conn, smp.server.TableOID)
	return holders.Shards[smp.outbox.Shard], err
}
