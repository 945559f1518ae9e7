package state

import (
	"context"
	"maps"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres/shard"
	"walrelay/postgres/table"
)

// ReadTablePause returns what is paused or unacknowledged in any shard of the table.
func (t Table) ReadTablePause(ctx context.Context, conn *pgx.Conn, info table.Info) (Pause, error) {
	all := Pause{Topics: make(map[string]time.Time)}
	sharding, err := t.ReadSharding(ctx, conn, info)
	if err != nil {
		return all, err
	}

	for _, id := range shard.All(sharding.Count) {
		p, err := t.Shard(id).ReadPause(ctx, conn)
		if err != nil {
			return all, err
		}
		if all.Since.IsZero() {
			all.Since = p.Since
		}

		maps.Copy(all.Topics, p.Topics)
		all.Unacknowledged = all.Unacknowledged || p.Unacknowledged
	}

	return all, nil
}

// RequestTablePause is RequestPause for every shard. It repeats the request if the shard count has
// changed meanwhile.
func (t Table) RequestTablePause(ctx context.Context, conn *pgx.Conn, info table.Info, pause bool, topics []string) error {
	for requested := 0; ; {
		sharding, err := t.ReadSharding(ctx, conn, info)
		if err != nil {
			return err
		}
		if sharding.Count == requested {
			return nil
		}
		if err := t.requestPause(ctx, conn, t.names(sharding.Count), pause, topics); err != nil {
			return err
		}
		requested = sharding.Count
	}
}
