package simulation

import (
	"math/bits"
	"slices"
)

// allowances is a set of conditions under which the checker accepts what would otherwise violate a guarantee. This
// file declares them all, except pgfake.Allowances. If several apply, the first one counts as needed.
type allowances uint64

// Delivery: every committed event reaches Kafka unchanged, waits as a dead letter, or halts the relay.
var (
	discardedEvent   = declare("discarded event", "the operator has discarded the event")
	commitRolledBack = declare("commit lost in a failover or restore", "the event was committed when the relay read it")
	commitUnflushed  = declare("commit lost in a crash", "a poll can read an asynchronous commit before it is flushed")
	unacknowledged   = declare("unacknowledged transaction", "an exactly-once session learns from Kafka what its predecessor has committed")
	rejectedCopy     = declare("rejected copy", "the dead letter still waits in its table if a broker rejects its copy")
	feignedLoss      = declare("feigned Kafka loss", "a broker has answered as if it had lost records")
	unusedSlot       = declare("unused slot", "publishing has not begun, so a relay may drop the slot that it has just created")
)

// Delivery: a lost event must be reported as a gap with recovery=incomplete.
var (
	deletesUnknown  = declare("gap without known deletes", "the relay cannot know yet that the table lacks the event")
	unverifiedRange = declare("unverified range", "the relay cannot know whether a failover or restore has lost a dead letter")
	unreportedPolls = declare("loss while only polling", "a relay that only polls cannot detect a gap")
	unrecordedSlot  = declare("loss without a slot record", "a relay without a record of the slot cannot detect a gap")
)

// Delivery: after an outage, the relay catches up or exits with instructions.
var (
	pendingWithoutScan = declare("pending without a scan", "only the reconciliation scan, which is disabled, would find the row")
	discardWhileHalted = declare("discard with halt", "a relay with RELAY_ON_POISON=halt never writes to the dead-letter table")

	exitAtPoison      = declare("exit at a poison row", "the relay can neither publish nor dead-letter the row")
	exitAtOversized   = declare("exit at an oversized event", "the event is too large to buffer, and has no row to copy a dead letter from")
	exitAtRejection   = declare("exit at a rejected event", "a broker has rejected the event, and the relay cannot dead-letter it")
	exitAtTopic       = declare("exit at an unavailable topic", "the event's topic is unavailable, and the relay cannot dead-letter it")
	exitAtPause       = declare("exit at a paused topic", "the event's topic is paused, and the relay cannot dead-letter it")
	exitAtDeadLetters = declare("exit at waiting dead letters", "a relay with RELAY_ON_POISON=halt would ignore them")
	exitAtKafkaError  = declare("exit at a fatal Kafka error", "a broker has returned an error that needs an operator")
	exitAtStreamError = declare("exit at a failing stream", "every stream fails, and the relay cannot poll")
	exitInGap         = declare("exit in a gap", "the slot is unusable, and only an operator can decide how to replace it")
	exitLeavingKeep   = declare("exit when leaving keep", "the relay would mark rows that a gap has missed, or that polling has left")
	exitAtBacklog     = declare("exit at a first backlog", "a first start with many pending rows needs RELAY_EXISTING_ROWS")
	secondSignal      = declare("second SIGTERM", "the operator has cut the shutdown short")
	shutdownExpired   = declare("expired shutdown", "RELAY_SHUTDOWN_TIMEOUT has passed")
	shutdownFailed    = declare("failure during a shutdown", "a stopping relay does not retry what a server or the network has failed")
	shutdownAtPoison  = declare("poison row during a shutdown", "a stopping relay does not begin the session that would dead-letter the row")
)

// Order: a key's events first appear in commit order.
var (
	concurrentRows     = declare("concurrent rows from a table", "a table gives only the order of row ids")
	rowScopeDeadLetter = declare("dead letter with row scope", "RELAY_POISON_SCOPE=row lets later events pass a dead letter")
	rowScopePoison     = declare("poison row with row scope", "RELAY_POISON_SCOPE=row lets later events pass before the dead letter is written")
	otherDestination   = declare("other destination", "under the relay's settings, the two events did not share a topic, key and partition")
	deadLetteredApart  = declare("dead-lettered apart", "the same, under the settings with which the newer event was dead-lettered")
)

// Duplicates: at-least-once duplicates only unconfirmed events, and each key ends on its newest event.
var (
	afterOtherLeader   = declare("resent after another leader", "the event is unconfirmed, and the other leader may have resent older ones")
	afterReplayedRow   = declare("resent after a replayed row", "the event is unconfirmed, and must follow an older one that the slot has replayed")
	abortedTransaction = declare("aborted transaction", "Kafka fences a former exactly-once leader, so no consumer sees its records")
)

// The exception missed permits a late event. If the event exists only in the WAL, it also permits its loss, and an
// older duplicate as the last record of its key.
var (
	outsidePublication = Missed.declare("outside the publication", "the table was not in the publication at the insert")
	olderThanSlot      = Missed.declare("older than the slot", "the slot was replaced, or its creation interrupted, while walrelay_state had no record of it")
	undoneByRollback   = Missed.declare("mark or dead letter undone", "a failover or restore has undone it, and left the slot past the event")
	restoredRow        = Missed.declare("deleted row restored", "a restore has undone the application's delete")
	metGap             = Missed.declare("WAL-only event in a gap", "the slot was unusable before it had confirmed the event")
	metPolling         = Missed.declare("WAL-only event while polling", "a relay read the table before the event was published")
	lateWithoutScan    = Missed.declare("missed without a scan", "only the reconciliation scan, which is disabled, would find the row")
	markedAsKept       = Missed.declare("missed row marked as kept", "without a record of the slot, it looks older than the first start with keep")
)

// The exception forgotten permits a duplicate, which can be the last record of its key.
var (
	forgottenInRollback = Forgotten.declare("failover or restore", "it has lost the record that the event was sent")
	forgottenInRestart  = Forgotten.declare("restart without state", "the slot was the only record of progress, and a restart has rewound it")
	forgottenWithSlot   = Forgotten.declare("slot replaced without a record", "the former slot was the only record of progress")
	forgottenByReset    = Forgotten.declare("published_at reset", "someone has made the row pending again")
	forgottenByRename   = Forgotten.declare("other slot or publication", "stored progress belongs to the former names")
	replayedAfterPolls  = Forgotten.declare("replayed after polling", "a missing row may have been published, or deleted by its writer")
)

// The exception unfenced permits the same in at-least-once.
var (
	bufferedEvent      = Unfenced.declare("buffered by a former leader", "its connection stalled too briefly for it to notice the takeover")
	lockedState        = Unfenced.declare("locked walrelay_state", "the relay could neither store nor claim its progress")
	lostProducerState  = Unfenced.declare("lost producer state", "the Kafka client has repeated the record under a new epoch")
	lateRequest        = Unfenced.declare("late request", "an abandoned request has reached Kafka after a newer event")
	rejectedRedelivery = Unfenced.declare("rejected redelivery", "a broker has rejected the newer event when it was resent")
	missingState       = Unfenced.declare("takeover without state", "the new leader cannot know what another one has published")
)

// allowance describes one member of a set of allowances.
type allowance struct {
	name, reason string
	exception    Exception // empty if it follows from the guarantee itself
}

// declared is indexed by the bits of a set. Only the declarations above append to it.
var declared []allowance

func declare(name, reason string) allowances { return Exception("").declare(name, reason) }

func (e Exception) declare(name, reason string) allowances {
	declared = append(declared, allowance{name: name, reason: reason, exception: e})
	return 1 << (len(declared) - 1)
}

// when returns the set if the condition holds, and otherwise the empty set.
func (set allowances) when(applies bool) allowances {
	if applies {
		return set
	}
	return 0
}

// first returns the description of the first member of a set that is not empty.
func (set allowances) first() allowance { return declared[bits.TrailingZeros64(uint64(set))] }

// rest returns the set without its first member.
func (set allowances) rest() allowances { return set & (set - 1) }

func (set allowances) names() (names []string) {
	for ; set != 0; set = set.rest() {
		names = append(names, set.first().name)
	}
	return names
}

// needed returns the first of the applying allowances, other than those of an exception that the plan does not expect.
func (p Plan) needed(applying allowances) allowances {
	for set := applying; set != 0; set = set.rest() {
		if x := set.first().exception; x == "" || slices.Contains(p.Expect, x) {
			return set &^ set.rest()
		}
	}
	return 0
}

// allow reports whether one of the allowances that apply is available, and counts it.
func (w *world) allow(applying allowances) bool {
	needed := w.plan.needed(applying)
	if needed == 0 {
		return false
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.counts.Allowed.add(needed.first().name, 1)
	return true
}

// allowFor is like allow, but counts each allowance and exception only once for the event.
func (w *world) allowFor(e *expected, applying allowances) bool {
	if e.allowed&applying != 0 {
		return true
	}

	needed := w.plan.needed(applying)
	if needed == 0 {
		e.unexpected = applying
		return false
	}

	e.allowed |= needed
	if x := needed.first().exception; x != "" && !slices.Contains(e.excepted, x) {
		e.excepted = append(e.excepted, x)
		w.counts.Excepted.add(string(x), 1)
	}
	return w.allow(needed)
}
