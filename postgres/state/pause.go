package state

import (
	"context"
	"fmt"
	"maps"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/shard"
	"walrelay/postgres/table"
)

// Pause is the state set by walrelay pause and walrelay resume.
type Pause struct {
	Since          time.Time            // when the whole relay was paused, or zero
	Topics         map[string]time.Time // when each topic was paused
	Unacknowledged bool                 // no leader has seen the last change yet
}

// PauseRequest pauses or resumes the topics, or the whole relay if there are none.
type PauseRequest struct {
	Resume bool
	Topics []string
}

// Releases up to 0.15.0 store these keys among the paused topics. Readers must ignore them.
const (
	fenceKey         = "/shards"
	messagesFenceKey = "/messages"
)

// PauseStore keeps the Pause in the columns paused_at, paused_topics and pause_asked of row 0.
type PauseStore struct{ store }

// PauseOf returns the PauseStore of an outbox.
func PauseOf(o *table.Outbox) PauseStore { return PauseStore{store{o}} }

// Read returns the pause state. Without walrelay_state nothing is paused.
func (st PauseStore) Read(ctx context.Context, conn *pgx.Conn) (p Pause, err error) {
	var since *time.Time
	err = postgres.Query(ctx, conn,
		fmt.Sprintf("/* walrelay:paused */ SELECT paused_at, paused_topics - '%s' - '%s', pause_asked FROM %s WHERE outbox = $1 AND shard = 0",
			fenceKey, messagesFenceKey, st.SQLName())+st.outbox.GuardSQL("AND"), st.Name()).
		Scan(&since, &p.Topics, &p.Unacknowledged)
	if isAbsent(err) {
		return p, nil
	}
	if err != nil {
		return p, fmt.Errorf("read the pause state: %w", err)
	}
	if since != nil {
		p.Since = *since
	}
	return p, nil
}

// ReadAll returns what is paused or unacknowledged in any shard of the table.
func (st PauseStore) ReadAll(ctx context.Context, conn *pgx.Conn, info table.Info) (Pause, error) {
	all := Pause{Topics: make(map[string]time.Time)}
	sharding, err := ShardingOf(st.outbox).Read(ctx, conn, info)
	if err != nil {
		return all, err
	}

	for _, id := range shard.All(sharding.Count) {
		p, err := PauseOf(st.outbox.ForShard(id)).Read(ctx, conn)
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

// Acknowledge records that the leader has seen all requests so far. The leader must call
// Read afterwards, before it publishes anything.
func (st PauseStore) Acknowledge(ctx context.Context, conn *pgx.Conn) error {
	_, err := postgres.Write(ctx, conn, fmt.Sprintf("/* walrelay:hear */ UPDATE %s SET pause_asked = false WHERE outbox = $1 AND shard = 0", st.SQLName())+
		st.outbox.GuardSQL("AND"), st.Name())
	if err != nil {
		return fmt.Errorf("acknowledge the pause request: %w", err)
	}
	return nil
}

// Request stores the request, and notifies the leader. Pausing again keeps the original timestamp.
func (st PauseStore) Request(ctx context.Context, conn *pgx.Conn, r PauseRequest) error {
	return st.request(ctx, conn, []string{st.Name()}, r)
}

// RequestAll is Request for every shard. It repeats the request if the shard count has changed meanwhile.
func (st PauseStore) RequestAll(ctx context.Context, conn *pgx.Conn, info table.Info, r PauseRequest) error {
	for requested := 0; ; {
		sharding, err := ShardingOf(st.outbox).Read(ctx, conn, info)
		if err != nil {
			return err
		}
		if sharding.Count == requested {
			return nil
		}
		if err := st.request(ctx, conn, st.names(sharding.Count), r); err != nil {
			return err
		}
		requested = sharding.Count
	}
}

func (st PauseStore) request(ctx context.Context, conn *pgx.Conn, names []string, r PauseRequest) error {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	change := "paused_at = CASE WHEN $2 THEN coalesce(s.paused_at, now()) END"
	if len(r.Topics) > 0 {
		change = "paused_topics = CASE WHEN $2 THEN excluded.paused_topics || s.paused_topics ELSE s.paused_topics - $3::text[] END"
	}

	// A new row has the phase Unknown, so the next start still counts as the first.
	sql := fmt.Sprintf(`INSERT INTO %s AS s (outbox, shard, table_oid, system_id, paused_at, paused_topics, pause_asked)
SELECT unnest($1::text[]), 0, to_regclass($4), system_identifier, CASE WHEN $2 AND cardinality($3::text[]) = 0 THEN now() END,
       (SELECT coalesce(jsonb_object_agg(t, now()) FILTER (WHERE $2), '{}') FROM unnest($3::text[]) t), true FROM pg_control_system()%s
ON CONFLICT (outbox, shard) DO UPDATE SET %s, pause_asked = true`, st.SQLName(), st.outbox.GuardSQL("WHERE"), change)
	err := pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		if _, err := postgres.Write(ctx, conn, sql, names, !r.Resume, append([]string{}, r.Topics...), st.outbox.Table.SQL()); err != nil {
			return err
		}
		return st.outbox.NotifyRequest(ctx, tx)
	})
	if err != nil {
		return fmt.Errorf("write to %s: %w", st.SQLName(), err)
	}

	return nil
}
