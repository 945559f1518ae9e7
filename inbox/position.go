package inbox

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// noOffset stands for an offset that is not known yet.
const noOffset = -1

// noEpoch stands for an unknown leader epoch.
const noEpoch = -1

// prunedAt is the time that the prune functions give to a position that is older than their limit.
const prunedAt = 0

// checkpoint says that a database has the effects or dead letters of a partition's events before Offset.
type checkpoint struct {
	Offset int64 `json:"offset"`
	At     int64 `json:"at"` // Unix milliseconds, by the database's clock
}

// receipt is the metadata of a committed offset. It tells the partition's next owner what the database must have.
type receipt struct {
	Database string `json:"walrelay_database"` // the database's random id; empty if there is no receipt
	Owner    string `json:"owner"`             // see ownerID
	TopicID  string `json:"topic_id"`
	// Committed is the offset that the receipt came with. A tool that resets the offset may preserve its metadata.
	Committed int64 `json:"committed"`
	// Stored is the last position that was stored, or noOffset. It can be below Committed, because a rebalance
	// or a shutdown does not wait for the database.
	Stored int64 `json:"stored"`
	// The server on which the events after Stored were handled. Another one may lack them.
	serverID
	// First is where consumption began. It is the position in a backup that is older than the partition's row.
	First checkpoint `json:"first"`
	// Lapsed is set while positions cannot be stored, so that Stored may be arbitrarily old.
	Lapsed bool `json:"lapsed,omitempty"`
}

// ownerID identifies a consumer and its group, whose names could exceed Kafka's limit on metadata. A consumer that
// inherits offsets under another name has no claims for the earlier events, and must not rewind to them.
func ownerID(consumer, group string) string {
	hash := sha256.Sum256([]byte(consumer + "\x00" + group))
	return hex.EncodeToString(hash[:8])
}

// parseReceipt returns the zero value if a Consumer has not committed this offset.
func parseReceipt(offset int64, metadata *string) receipt {
	var r receipt
	if metadata == nil || json.Unmarshal([]byte(*metadata), &r) != nil || r.Committed != offset {
		return receipt{}
	}
	return r
}

// metadata returns r as the metadata of offset.
func (r receipt) metadata(offset int64) *string {
	r.Committed = offset
	text, _ := json.Marshal(r) // cannot fail for these types
	return new(string(text))
}

// position is the progress of a partition during one assignment. dispatcher.mu guards it.
type position struct {
	id      partitionID
	topicID string // empty until it has been looked up
	next    int64  // the offset of the first unfinished event
	receipt receipt
	server  serverID // on which its events are handled

	// The leader epochs of the records before next and receipt.Stored, with which kgo detects a truncated log.
	leaderEpoch, storedEpoch int32

	waiting bool // no event may be handled until the next comparison with the database
	stored  bool // the position has been stored during this assignment
	seeking bool // the client has yet to return to next
	rewound bool // an offset beyond next may be from before a rewind, and must not be committed
	revoked bool

	gaps gapFinder

	// These describe the start of a partition without a committed offset.
	uncommitted bool // until the first comparison
	start       kgo.Offset
	startByHook bool
}

// verdict is the result of comparing a position with the database.
type verdict int

const (
	inSync verdict = iota
	rewind
	recheck // a rewind because the server has changed, and may lack the events after the stored position

	// The database is or may be behind, but the consumer continues.
	unchecked // the policy forbids a recheck
	committedByOther
	otherDatabase
	beforeReset // a rewind would handle the events that a reset has skipped
	claimsExpired
	rewindDisabled
	resetMaySkip
)

// result returns the label of walrelay_inbox_rewinds_total for a verdict other than inSync.
func (v verdict) result() string {
	switch v {
	case rewind, recheck:
		return rewindDone
	case unchecked, committedByOther:
		return rewindUnchecked
	}
	return rewindRefused
}

// rewindPolicy has the fields of Consumer and the options that restrict a rewind.
type rewindPolicy struct {
	keep     time.Duration
	disabled bool

	// Kafka can delete a position at any time, also after it has been committed. kgo then applies ConsumeResetOffset, which
	// can skip all later records unless it is the start.
	resetMaySkip bool
}

// compare returns what to do about p, and the database's position, whose offset is noOffset if it has none.
func (p *position) compare(db storedPositions, policy rewindPolicy) (verdict, checkpoint) {
	r := p.receipt
	has, found := db.find(p)
	pruned := found && has.At == prunedAt
	ours := r.Owner == db.owner && r.TopicID == p.topicID
	proven := ours && r.Database == db.Database
	// A later owner of a quiet partition stores its position, but commits no new receipt.
	predatesReceipt := r.Stored == noOffset && (has.At < r.First.At || has.Offset < r.First.Offset)
	if proven && (!found || predatesReceipt) {
		has = r.First
	}

	switch {
	case has.Offset >= p.next, !ours && (!found || p.uncommitted):
		return inSync, has
	case !ours:
		return committedByOther, has
	case !proven:
		return otherDatabase, has
	case has.Offset < r.First.Offset:
		return beforeReset, has
	}

	lost := has.Offset < r.Stored
	moved := r.serverID.differs(db.server) && !r.Lapsed
	olderThanKeep := policy.keep > 0 && db.Now-has.At >= policy.keep.Milliseconds()
	expired := pruned || olderThanKeep
	switch {
	case !lost && !moved:
		return inSync, has
	case !lost && (expired || policy.disabled || policy.resetMaySkip):
		return unchecked, has
	case !lost:
		return recheck, has
	case expired:
		return claimsExpired, has
	case policy.disabled:
		return rewindDisabled, has
	case policy.resetMaySkip:
		return resetMaySkip, has
	}
	return rewind, has
}

// seekTo makes the client continue at offset.
func (p *position) seekTo(offset int64) {
	p.next = offset
	p.gaps = gapFinder{unread: offset}
	p.leaderEpoch = noEpoch
	p.storedEpoch = noEpoch
	p.seeking = true
	p.rewound = true
}

// adopt records the result of compare.
func (p *position) adopt(v verdict, has checkpoint, db storedPositions) {
	r := &p.receipt
	switch {
	case v == rewind || v == recheck:
		p.seekTo(has.Offset)
		r.Stored = min(r.Stored, has.Offset)
	case v != inSync || r.Database != db.Database || r.Owner != db.owner || r.TopicID != p.topicID || p.next == noOffset:
		*r = receipt{Database: db.Database, Owner: db.owner, TopicID: p.topicID, Stored: noOffset, First: checkpoint{Offset: p.next, At: db.Now}}
		p.stored = false
	}
	r.serverID = db.server
}
