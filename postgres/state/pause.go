package state

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// Pause is the state set by walrelay pause and walrelay resume.
type Pause struct {
	Since          time.Time            // when the whole relay was paused, or zero
	Topics         map[string]time.Time // when each topic was paused
	Unacknowledged bool                 // no leader has seen the last change yet
}

// ReadPause returns the pause state. Without walrelay_state nothing is paused.
func (t Table) ReadPause(ctx context.Context, conn *pgx.Conn) (p Pause, err error) {
	var since *time.Time
	err = postgres.Query(ctx, conn,
		fmt.Sprintf("/* walrelay:paused */ SELECT paused_at, paused_topics - '%s' - '%s', pause_asked FROM %s WHERE outbox = $1 AND shard = 0",
			fenceKey, messagesFenceKey, t.SQLName())+t.outbox.GuardSQL("AND"), t.Name()).
		Scan(&since, &p.Topics, &p.Unacknowledged)
	if errors.Is(err, pgx.ErrNoRows) || postgres.IsUnreadable(err) {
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

// AcknowledgePause records that the leader has seen all requests so far. The leader must call
// ReadPause afterwards, before it publishes anything.
func (t Table) AcknowledgePause(ctx context.Context, conn *pgx.Conn) error {
	_, err := postgres.Write(ctx, conn, fmt.Sprintf("/* walrelay:hear */ UPDATE %s SET pause_asked = false WHERE outbox = $1 AND shard = 0", t.SQLName())+
		t.outbox.GuardSQL("AND"), t.Name())
	if err != nil {
		return fmt.Errorf("acknowledge the pause request: %w", err)
	}
	return nil
}

// RequestPause pauses or resumes the topics, or the whole relay if topics is empty, and notifies
// the leader. Pausing again keeps the original timestamp.
func (t Table) RequestPause(ctx context.Context, conn *pgx.Conn, pause bool, topics []string) error {
	return t.requestPause(ctx, conn, []string{t.Name()}, pause, topics)
}

func (t Table) requestPause(ctx context.Context, conn *pgx.Conn, names []string, pause bool, topics []string) error {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	change := "paused_at = CASE WHEN $2 THEN coalesce(s.paused_at, now()) END"
	if len(topics) > 0 {
		change = "paused_topics = CASE WHEN $2 THEN excluded.paused_topics || s.paused_topics ELSE s.paused_topics - $3::text[] END"
	}

	// A new row has the phase Unknown, so the next start still counts as the first.
	sql := fmt.Sprintf(`INSERT INTO %s AS s (outbox, shard, table_oid, system_id, paused_at, paused_topics, pause_asked)
SELECT unnest($1::text[]), 0, to_regclass($4), system_identifier, CASE WHEN $2 AND cardinality($3::text[]) = 0 THEN now() END,
       (SELECT coalesce(jsonb_object_agg(t, now()) FILTER (WHERE $2), '{}') FROM unnest($3::text[]) t), true FROM pg_control_system()%s
ON CONFLICT (outbox, shard) DO UPDATE SET %s, pause_asked = true`, t.SQLName(), t.outbox.GuardSQL("WHERE"), change)
	err := pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		if _, err := postgres.Write(ctx, conn, sql, names, pause, append([]string{}, topics...), t.outbox.Table.SQL()); err != nil {
			return err
		}
		return t.outbox.NotifyRequest(ctx, tx)
	})
	if err != nil {
		return fmt.Errorf("write to %s: %w", t.SQLName(), err)
	}

	return nil
}
