package deadletter

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// awaitsTopicSQL is the condition that a dead letter waits only for a missing topic or ACL.
const awaitsTopicSQL = "letter_done_at IS NULL AND letter_reason = 'poison' AND letter_code = 'topic' AND letter_request IS NULL"

// AwaitedTopics returns the topics that have dead letters because they were missing or unauthorized.
func (st Store) AwaitedTopics(ctx context.Context, conn *pgx.Conn) ([]string, error) {
	rows := postgres.Prepared(ctx, conn, fmt.Sprintf("/* walrelay:awaited-topics */ SELECT DISTINCT letter_topic FROM %s WHERE letter_topic IS NOT NULL AND %s",
		st.outbox.Table.DeadLetters().SQL(), awaitsTopicSQL+st.andInShard()))
	topics, err := postgres.Collect(rows, pgx.RowTo[string])
	if err != nil {
		return nil, fmt.Errorf("read the topics that dead letters wait for: %w", err)
	}
	return topics, nil
}

// RetryTopics requests a retry of the dead letters that wait for the topics, as an operator would,
// and returns their number.
func (st Store) RetryTopics(ctx context.Context, conn *pgx.Conn, topics []string) (rows int64, err error) {
	ranges, err := st.ranges(ctx, conn)
	if err != nil {
		return 0, err
	}

	sql := fmt.Sprintf("/* walrelay:retry-topics */ UPDATE %s SET letter_request = 'retry' WHERE %s AND %s%s",
		st.outbox.Table.DeadLetters().SQL(), inRangeSQL, opaqueSQL("letter_topic = ANY ($3::text[]) AND "+awaitsTopicSQL), st.andInShard())
	err = st.storeRequest(ctx, conn, func() (bool, error) {
		for _, r := range ranges {
			tag, err := postgres.Write(ctx, conn, sql, r.First, r.Last, topics)
			if err != nil {
				return false, err
			}
			rows += tag.RowsAffected()
		}
		return rows > 0, nil
	})
	if err != nil {
		return 0, fmt.Errorf("request a retry of dead letters: %w", err)
	}

	return rows, nil
}
