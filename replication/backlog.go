package replication

import "time"

// backlogAfter is how long the relay must have left the stream unread for the transactions in it to be a backlog.
const backlogAfter = 2 * time.Second

// backlog knows which transactions have waited for the relay, for example while Kafka was unavailable. A transaction that
// PostgreSQL is slow to decode, because it is large or follows a large one, has not. All times are the server's.
type backlog struct {
	until time.Time // earlier commits have waited
	fills uint64    // walsender.Stream.Fills at the last call of observe
}

// observe takes how long data has been left unread. The result outlasts that condition, because the server sends the
// rest of a backlog only once the relay reads again.
func (b *backlog) observe(now time.Time, unread time.Duration) {
	cutoff := now.Add(-backlogAfter)
	if unread > backlogAfter || b.until.After(cutoff) { // the latter if a clock has gone back
		b.until = cutoff
	}
}

func (b *backlog) includes(committed time.Time) bool { return committed.Before(b.until) }
