package deadletter

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/deadletter/writesql"
	"walrelay/internal/store/table"
	"walrelay/outbox"
)

// MarkPublished sets letter_done_at on dead letters that a previous leader published just before it
// stopped. published comes from the exactly-once checkpoint record.
func (d Store) MarkPublished(ctx context.Context, conn *pgx.Conn, v table.Info, published []checkpoint.Pending) error {
	if len(published) == 0 {
		return nil
	}
	t, why, err := d.ReadSchema(ctx, conn, v)
	if err != nil || why != "" || !t.HasRows {
		return err
	}
	ids, events := checkpoint.KeyStrings(published)
	open := "l.letter_done_at IS NULL" + d.outbox.GuardSQL("AND")
	if t.tracksGenerations() { // the rows of a checkpoint record's list share their generation
		generation := published[0].Row.Generation()
		if generation == checkpoint.UnknownGeneration {
			return nil
		}
		open += fmt.Sprintf(" AND %s = %d", generationSQL("l", "0"), generation)
	}
	_, err = postgres.Write(ctx, conn, fmt.Sprintf(`/* walrelay:finish */ UPDATE %s l SET %s FROM %s AS w (id, event_id)
WHERE %s AND %s`, d.outbox.Table.DeadLetters().SQL(), d.publishedSQL(), t.Keys.Unnest("$1", "$2"), t.Keys.JoinSQL("l"), open), ids, events)
	if err != nil {
		return fmt.Errorf("mark dead letters as published: %w", err)
	}
	return nil
}

// PublishableSQL returns the condition that dead letter l is ready to be published. $5 lists the
// paused topics.
func (d Store) PublishableSQL(t Schema, blockKeys bool) string {
	free := `l.letter_done_at is null and (l.letter_reason = 'behind' or l.letter_reason = 'poison' and l.letter_request = 'retry' or l.letter_reason = 'paused')
		and not coalesce(l.letter_topic = any($5::text[]), false) and l.letter_request is distinct from 'discard'` + d.andInShard()
	if !blockKeys {
		return free
	}
	return free + " and " + d.unblockedSQL(&t)
}

// Publishable returns the topics and the number of the dead letters that are ready to be published.
func (d Store) Publishable(ctx context.Context, conn *pgx.Conn, t Schema, blockKeys bool, paused []string) (topics []string, rows int, err error) {
	err = postgres.Prepared(ctx, conn, fmt.Sprintf(`/* walrelay:publishable */ SELECT array_remove(array_agg(letter_topic), NULL), coalesce(sum(n), 0)::bigint
FROM (SELECT letter_topic, count(*) AS n FROM %s l WHERE %s GROUP BY 1) t`,
		d.outbox.Table.DeadLetters().SQL(), strings.Replace(d.PublishableSQL(t, blockKeys), "any($5::", "any($1::", 1)),
		append([]string{}, paused...)).Scan(&topics, &rows)
	if err != nil {
		return nil, 0, fmt.Errorf("count the publishable dead letters: %w", err)
	}
	return topics, rows, nil
}

// Postpone handles retry requests that cannot run because their key is blocked or their topic is
// paused. It changes their reason accordingly, so that they are published once that ends. A row
// without a topic stays poison and keeps blocking its key. If Postpone returns true, read the table
// again: it may have changed a new request that is publishable.
func (d Store) Postpone(ctx context.Context, conn *pgx.Conn, pausedArray string) (bool, error) {
	tag, err := postgres.Write(ctx, conn, fmt.Sprintf(`/* walrelay:postpone */ UPDATE %s SET letter_request = NULL,
		letter_reason = CASE WHEN letter_topic IS NULL THEN letter_reason WHEN letter_topic = ANY($1::text[]) THEN 'paused' ELSE 'behind' END `+
		`WHERE letter_request = 'retry' AND letter_done_at IS NULL`, d.outbox.Table.DeadLetters().SQL())+d.andInShard(), pausedArray)
	if err != nil {
		return false, fmt.Errorf("postpone dead-letter retries: %w", err)
	}
	return tag.RowsAffected() > 0, nil
}

// OrderColumn sorts dead letters in the order in which they were written.
const OrderColumn = "letter"

// NewSettler returns a settler that marks dead letters as published.
func (d Store) NewSettler(conn *pgx.Conn, v table.Info, schema Schema) *checkpoint.Settler {
	target := checkpoint.TimestampTarget(d.outbox.Table.DeadLetters(), outbox.Columns{PublishedAt: "letter_done_at"}, checkpoint.Mark)
	target.Keys, target.Policies, target.Mark, target.Guard = schema.Keys, v.RowSecurity, d.publishedSQL(), d.outbox.GuardSQL("AND")
	return checkpoint.NewSettler(conn, target, nil)
}

// publishedSQL returns the assignment that marks a dead letter as published. With keep, its commit
// waits for a synchronous standby. A failover could otherwise make it pending again, and nothing
// would redeliver the newer events of its key.
func (d Store) publishedSQL() string {
	if d.outbox.AfterPublish == checkpoint.Keep {
		return "letter_done_at = CASE WHEN " + writesql.Synchronous + " THEN now() END"
	}
	return "letter_done_at = now()"
}

// Failure is a dead letter whose retry has failed.
type Failure struct {
	Row   checkpoint.Row
	Cause checkpoint.DeadLetter
	Err   error
}

// RecordFailures stores the new errors and counts the attempts, in one statement.
func (d Store) RecordFailures(ctx context.Context, conn *pgx.Conn, schema Schema, failed []Failure) error {
	var ids, events []string
	var text [4][]string
	for _, f := range failed {
		id, event := f.Row.Keys()
		ids, events = append(ids, id), append(events, event)
		for k, v := range [4]string{string(f.Cause.Reason), f.Cause.Topic, f.Cause.Code, f.Cause.Err} {
			text[k] = append(text[k], writesql.Storable(v, conn.PgConn().ParameterStatus("server_encoding")))
		}
	}
	_, err := postgres.Write(ctx, conn, fmt.Sprintf(`/* walrelay:refused */ UPDATE %s l `+
		`SET letter_reason = r.reason, letter_topic = nullif(r.topic, ''), letter_code = nullif(r.code, ''), letter_error = nullif(r.error, ''),
		letter_request = nullif(letter_request, 'retry'), letter_attempts = letter_attempts + 1, letter_tried_at = now()
		FROM unnest($1::text[], $2::text[], $3::text[], $4::text[], $5::text[], $6::text[]) r (id, event_id, reason, topic, code, error)
		WHERE l.%s::text = r.id AND l.%s::text = r.event_id`,
		d.outbox.Table.DeadLetters().SQL(), postgres.Ident(schema.Writes.ID), postgres.Ident(schema.Writes.EventID))+d.outbox.GuardSQL("AND"),
		ids, events, text[0], text[1], text[2], text[3])
	if err != nil {
		return fmt.Errorf("record failed dead-letter retries: %w", err)
	}
	return nil
}
