package delivery

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/table"
)

const deletionCheckInterval = time.Minute

// DeletionCheck notices that someone has deleted dead letters with SQL. A session keeps the blocked keys in
// memory, so they would stay blocked. It belongs to one session, and to the goroutine that writes its dead letters.
//
// A row that is delivered again is counted twice, which looks like a deletion. That costs one needless restart.
type DeletionCheck struct {
	since time.Time // the last check, or else when a blocked key was first seen

	// Found means that the session must end with ErrDeadLettersDeleted. Like after a discard, the next one
	// publishes the unblocked dead letters before it reads rows.
	Found bool
}

// Run counts the dead letters once a minute while keys are blocked.
func (c *DeletionCheck) Run(ctx context.Context, conn *pgx.Conn, o *table.Outbox, deadLetters *DeadLetters) error {
	rows := deadLetters.Rows() // first, so that a dead letter that is being added is not taken for a written one
	keys, unwritten := deadLetters.Buffer.Counts()
	if keys == 0 || deadLetters.Diversion.BackgroundRetry != nil { // a background retry completes dead letters, and ends with a restart
		return nil
	}
	if c.since.IsZero() {
		c.since = time.Now()
	}
	if time.Since(c.since) < deletionCheckInterval {
		return nil
	}

	c.since = time.Now()
	stored, err := deadletter.For(o).Count(ctx, conn)
	if postgres.IsRefused(conn, err) {
		return nil // a locked table must not stop the other keys, and Tables.Check reports a dropped one
	}

	c.Found = err == nil && stored < rows-unwritten
	return err
}
