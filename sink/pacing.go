package sink

import "time"

const (
	// A transaction is due for commit at transactionBytes, or after KAFKA_TRANSACTION_INTERVAL. If
	// transactions time out on a slow link, the size is halved, down to minTransactionBytes.
	transactionBytes    = 1 << 20
	minTransactionBytes = 4 << 10

	// A producer has one transaction at a time, and sends nothing while it commits. With a distant
	// broker, a transaction that is due therefore stays open for roundTripsPerTransaction round
	// trips, at most maxExtension, as long as a backlog supplies records.
	roundTripsPerTransaction = 4
	maxExtension             = 2 * time.Second
	supplyCheckInterval      = 20 * time.Millisecond

	safeTransactionTime = TransactionTimeout / 4

	// After a timeout or throttling, a fast transaction does not prove that a larger one is safe:
	// quotas allow bursts.
	congestionMemory = 10 * time.Minute
)

// pacing sizes transactions from the speed of earlier ones.
type pacing struct {
	limit       int           // a transaction takes no more records once it has this many bytes
	ceiling     int           // the maximum of limit
	roundTrip   time.Duration // duration of the last EndTxn request
	congestedAt time.Time
}

func newPacing(bufferBytes int64) pacing {
	return pacing{limit: transactionBytes, ceiling: max(transactionBytes, roundTripsPerTransaction*int(bufferBytes))}
}

// extension returns the age up to which a transaction that is due may stay open.
func (p *pacing) extension() time.Duration {
	return min(roundTripsPerTransaction*p.roundTrip, maxExtension)
}

// committed adapts the limit to a transaction of the given size and duration.
func (p *pacing) committed(bytes int, took time.Duration) {
	cautious := min(p.limit+p.limit/16, transactionBytes)
	if time.Since(p.congestedAt) < congestionMemory {
		p.limit = cautious
	} else if bytes >= cautious { // a small transaction measures latency, not bandwidth
		safe := float64(bytes) * float64(safeTransactionTime) / float64(max(took, 1))
		p.limit = max(cautious, int(min(safe, float64(p.ceiling))))
	} else {
		p.limit = max(p.limit, cautious)
	}
}

// congested records that the link or a quota limits throughput.
func (p *pacing) congested() {
	p.limit = min(p.limit, transactionBytes)
	p.congestedAt = time.Now()
}

// timedOut shrinks the limit after a transaction has exceeded TransactionTimeout, or a quota of Event Hubs.
func (p *pacing) timedOut() {
	p.congested()
	p.limit = max(p.limit/2, minTransactionBytes)
}
