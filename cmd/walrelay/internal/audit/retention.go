package audit

import (
	"math"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
)

// Times and durations in this file are in milliseconds, like Kafka's.
const (
	clockSkew = 5 * 60_000        // assumed maximum clock difference among writers, relay and servers
	markDelay = 60 * 60_000       // assumed maximum time from producing a record to setting published_at
	never     = math.MaxInt64 / 2 // infinity, halved so that sums do not overflow
)

// policy describes which records a topic deletes.
type policy struct {
	minAge       int64 // retention deletes only records older than this; 0 with size-based retention
	compacts     bool
	tombstoneAge int64 // delete.retention.ms
}

// unknownPolicy stands in for an unreadable topic configuration. It assumes that both retention and
// compaction may have deleted records of any age.
func unknownPolicy() policy { return policy{compacts: true} }

func parsePolicy(configs []kadm.Config) policy {
	cleanup := "delete"
	numbers := map[string]int64{}
	for _, c := range configs {
		if c.Key == "cleanup.policy" {
			cleanup = c.MaybeValue()
		} else if n, err := strconv.ParseInt(c.MaybeValue(), 10, 64); err == nil {
			numbers[c.Key] = min(n, never)
		}
	}

	p := policy{minAge: never, compacts: strings.Contains(cleanup, "compact"), tombstoneAge: numbers["delete.retention.ms"]}
	switch {
	case !strings.Contains(cleanup, "delete"):
	case numbers["retention.bytes"] >= 0:
		p.minAge = 0
	case numbers["retention.ms"] >= 0:
		p.minAge = numbers["retention.ms"]
	}

	return p
}

// cause is a reason why a published event may be absent without having been lost.
type cause uint8

const (
	noCause cause = iota
	retention
	compaction
	openTransaction
	otherContent   // only in a recovery: the row was updated, or a failover has reused its id
	otherPublisher // never in a recovery: a record without an event id has the row's value
	otherTopics    // never in a recovery: see marks.rerouted
	causes
)

// absentRow is a published row without a record.
type absentRow struct {
	label
	rank      int64
	partition int32
	keyed     bool
}

// keyHistory summarizes the other events of a key on a topic. A rank is a number that increases in
// the order in which rows were written.
type keyHistory struct {
	firstRank, firstTimestamp int64 // of the earliest row that is still on Kafka
	lastRank                  int64 // of the latest row that is on Kafka or is an expired tombstone
	lastTimestamp             int64 // of the latest record from any producer
}

func emptyHistory() keyHistory {
	return keyHistory{firstRank: math.MaxInt64, lastRank: math.MinInt64, lastTimestamp: -never}
}

// explainAbsence returns why the row's record may no longer be visible, or noCause if the event is
// missing. until is the end of the audited range.
func (t *topicLog) explainAbsence(row *absentRow, h keyHistory, until, now int64) cause {
	// Retention deletes the oldest records first. If an earlier event of the same key is still on
	// Kafka, retention cannot have deleted this one.
	preceded := row.partition == anyPartition && h.firstRank < row.rank && h.firstTimestamp < row.timestamp && !t.unordered
	expirable := !preceded && row.timestamp-clockSkew < now-t.policy.minAge

	// Compaction removes a record only if its key has a later one. That may be a tombstone that has
	// since expired. Rows after the audited range were not read, so assume such a tombstone if the
	// range ended more than delete.retention.ms ago.
	superseded := h.lastRank >= row.rank || h.lastTimestamp >= row.timestamp ||
		t.unordered && h.lastTimestamp != -never || until+clockSkew < now-t.policy.tombstoneAge

	for _, part := range t.candidates(row) {
		switch {
		case part.trimmed && expirable && (t.unordered || row.timestamp-clockSkew < part.oldest):
			return retention
		case part.gaps && t.policy.compacts && row.keyed && superseded:
			return compaction
		case part.blocked:
			return openTransaction
		}
	}
	return noCause
}
