package deadletter

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/deadletter/writesql"
	"walrelay/postgres/settle"
	"walrelay/postgres/table"
)

// MarkPublished sets letter_done_at on dead letters that a previous leader published just before it
// stopped. published comes from the exactly-once checkpoint record.
func (st Store) MarkPublished(ctx context.Context, conn *pgx.Conn, info table.Info, published []checkpoint.Pending) error {
	if len(published) == 0 {
		return nil
	}

	schema, why, err := st.ReadSchema(ctx, conn, info)
	if err != nil {
		return err
	}
	if why != "" || !schema.HasRows {
		return nil
	}

	ids, events := settle.KeyStrings(published)
	open := opaqueSQL("l.letter_done_at IS NULL") + st.outbox.GuardSQL("AND")
	if schema.tracksGenerations() { // the rows of a checkpoint record's list share their generation
		generation := published[0].Row.Generation()
		if generation == checkpoint.UnknownGeneration {
			return nil
		}
		open += fmt.Sprintf(" AND %s = %d", generationSQL("l", "0"), generation)
	}

	_, err = postgres.Write(ctx, conn, fmt.Sprintf(`/* walrelay:finish */ UPDATE %s l SET %s FROM %s AS w (id, event_id)
WHERE %s AND %s`, st.outbox.Table.DeadLetters().SQL(), st.publishedSQL(), schema.Keys.Unnest("$1", "$2"), schema.Keys.JoinSQL("l"), open), ids, events)
	if err != nil {
		return fmt.Errorf("mark dead letters as published: %w", err)
	}

	return nil
}

// PublishableSQL returns the condition that dead letter l is ready to be published. $5 lists the
// paused topics.
func (st Store) PublishableSQL(schema Schema, blockKeys bool) string {
	indexed := "l.letter_done_at is null" // readySQL implies both conditions, which only select an index
	if schema.indexed {
		indexed = queuedIndex.coversSQL("l")
	}
	return indexed + " and " + st.readySQL(&schema, blockKeys, "$5", st.blockers(&schema).queueBusyKeysSQL())
}

// readySQL is PublishableSQL without a condition that selects an index. The planner must expect many rows, or it would
// sort all of them for each batch. paused is the parameter with the paused topics, and busyKeys the argument of unblockedSQL.
func (st Store) readySQL(schema *Schema, blockKeys bool, paused, busyKeys string) string {
	ready := queuedIndex.coversSQL("l") + " and not coalesce(l.letter_topic = any(" + paused + "::text[]), false)" +
		" and l.letter_request is distinct from 'discard'"
	if blockKeys {
		ready = "case when " + ready + " then " + st.blockers(schema).unblockedSQL(busyKeys) + " end"
	}
	return opaqueSQL(ready) + st.andInShard()
}

// Publishable returns the topics and the number of the dead letters that are ready to be published.
func (st Store) Publishable(ctx context.Context, conn *pgx.Conn, schema Schema, s Survey, blockKeys bool,
	paused []string) (topics []string, rows int, err error) {
	blocked := blockKeys && s.Count(blockingRows) > 0
	ranges := s.With(queuedRows)
	if blocked && !schema.indexed && len(ranges) > 1 { // each statement would build the map of all blockers
		ranges = []Range{{ranges[0].First, ranges[len(ranges)-1].Last}}
	}
	busyKeys := st.blockers(&schema).busyKeysSQL("WHERE " + inRangeSQL + " AND " + opaqueSQL(queuedIndex.predicate))
	sql := fmt.Sprintf(`/* walrelay:publishable */ SELECT array_remove(array_agg(letter_topic), NULL), coalesce(sum(n), 0)::bigint
FROM (SELECT letter_topic, count(*) AS n FROM %s l WHERE %s AND %s GROUP BY 1) t`,
		st.outbox.Table.DeadLetters().SQL(), inRangeSQL, st.readySQL(&schema, blocked, "$3", busyKeys))

	err = s.Each(ctx, ranges, func(r Range) error {
		var found []string
		var n int
		if err := postgres.Prepared(ctx, conn, sql, r.First, r.Last, append([]string{}, paused...)).Scan(&found, &n); err != nil {
			return fmt.Errorf("count the publishable dead letters: %w", err)
		}
		topics = append(topics, found...)
		rows += n
		return nil
	})

	slices.Sort(topics)
	return slices.Compact(topics), rows, err
}

// Postpone handles retry requests that cannot run because their key is blocked or their topic is
// paused. It changes their reason accordingly, so that they are published once that ends. A row
// without a topic stays poison and keeps blocking its key. If Postpone returns true, read the table
// again: it may have changed a new request that is publishable.
func (st Store) Postpone(ctx context.Context, conn *pgx.Conn, schema Schema, s Survey, pausedArray string) (bool, error) {
	rows, err := s.write(ctx, conn, RetryRequests, fmt.Sprintf(`/* walrelay:postpone */ UPDATE %s SET letter_request = NULL,
		letter_reason = CASE WHEN letter_topic IS NULL THEN letter_reason WHEN letter_topic = ANY($3::text[]) THEN 'paused' ELSE 'behind' END
		WHERE %s AND %s`, st.outbox.Table.DeadLetters().SQL(), inRangeSQL, opaqueSQL(schema.kindSQL()[RetryRequests]))+st.andInShard(), pausedArray)
	if err != nil {
		return false, fmt.Errorf("postpone dead-letter retries: %w", err)
	}
	return rows > 0, nil
}

// OrderColumn sorts dead letters in the order in which they were written.
const OrderColumn = "letter"

// NewSettler returns a settler that marks dead letters as published.
func (st Store) NewSettler(conn *pgx.Conn, info table.Info, schema Schema) *settle.Settler {
	target := settle.TimestampTarget(st.outbox.Table.DeadLetters(), outbox.Columns{PublishedAt: "letter_done_at"}, checkpoint.Mark)
	target.Keys = schema.Keys
	target.Policies = info.RowSecurity
	target.Mark = st.publishedSQL()
	target.Guard = st.outbox.GuardSQL("AND")
	return settle.NewSettler(conn, target, nil)
}

// publishedSQL returns the assignment that marks a dead letter as published. With keep, its commit
// waits for a synchronous standby. A failover could otherwise make it pending again, and nothing
// would redeliver the newer events of its key.
func (st Store) publishedSQL() string {
	if st.outbox.AfterPublish == checkpoint.Keep {
		return "letter_done_at = CASE WHEN " + writesql.Synchronous + " THEN now() END"
	}
	return "letter_done_at = now()"
}

// Failure is a dead letter whose retry has failed.
type Failure struct {
	Row   checkpoint.Row
	Cause settle.DeadLetter
	Err   error
}

// RecordFailures stores the new errors and counts the attempts, in one statement.
func (st Store) RecordFailures(ctx context.Context, conn *pgx.Conn, schema Schema, failed []Failure) error {
	var ids, events []string
	var text [4][]string
	for _, f := range failed {
		id, event := f.Row.Keys()
		ids = append(ids, id)
		events = append(events, event)
		for k, v := range [4]string{string(f.Cause.Reason), f.Cause.Topic, f.Cause.Code, f.Cause.Err} {
			text[k] = append(text[k], writesql.Storable(v, conn.PgConn().ParameterStatus("server_encoding")))
		}
	}

	id, event := schema.idColumns()
	sameID := schema.Keys.ID.Operators.Equal("l."+id, "r.id::"+schema.Keys.ID.CastType()) // unlike a comparison of text, it can use the unique index

	// The secondary key is NULL if the dead letter is older than that column's NOT NULL constraint.
	secondary := schema.Keys.SecondaryKey
	sameEvent := fmt.Sprintf("coalesce(%s, concat(l.%s) = r.event_id)",
		secondary.Operators.Equal("l."+event, "nullif(r.event_id, '')::"+secondary.CastType()), event)
	_, err := postgres.Write(ctx, conn, fmt.Sprintf(`/* walrelay:refused */ UPDATE %s l `+
		`SET letter_reason = r.reason, letter_topic = nullif(r.topic, ''), letter_code = nullif(r.code, ''), letter_error = nullif(r.error, ''),
		letter_request = nullif(letter_request, 'retry'), letter_attempts = letter_attempts + 1, letter_tried_at = now()
		FROM unnest($1::text[], $2::text[], $3::text[], $4::text[], $5::text[], $6::text[]) r (id, event_id, reason, topic, code, error)
		WHERE %s AND %s`,
		st.outbox.Table.DeadLetters().SQL(), sameID, sameEvent)+st.outbox.GuardSQL("AND"),
		ids, events, text[0], text[1], text[2], text[3])
	if err != nil {
		return fmt.Errorf("record failed dead-letter retries: %w", err)
	}
	return nil
}
