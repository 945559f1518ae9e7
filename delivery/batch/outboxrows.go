package batch

import (
	"hash/maphash"
	"slices"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/outbox"
)

// OutboxRows is the RowHandler for pending outbox rows. It dead-letters those that are unpublishable
// or blocked.
type OutboxRows struct {
	generation checkpoint.Generation // of the row ids

	seed maphash.Seed
	keys []orderKey // one per row added to the batch's tracker, indexed by its token - 1
}

func (o *OutboxRows) Begin(b *Batch) {
	o.seed = maphash.MakeSeed()
	o.keys = o.keys[:0]
	b.Window.EnableResend(delivery.ResendOptions{
		CheckLease: b.reader.table.Deps.Lease.Check,
		Withdraw: func(_ *outbox.Event, row checkpoint.Row, token uint64, why error) delivery.Follows {
			return o.withdraw(b, row, token, why)
		},
	})
}

// withdraw leaves a rejected row and the later rows of its key to the next poll, which dead-letters them in order.
func (o *OutboxRows) withdraw(b *Batch, row checkpoint.Row, token uint64, why error) delivery.Follows {
	// Only Kafka's rejection is remembered, because the next poll finds any other cause itself. If a topic's pause were
	// remembered, that poll could dead-letter the row after the topic has been resumed, and later rows would overtake it.
	if t := b.reader.table; t.Isolation.IsRejection(why) {
		t.Deps.DeadLetters.Buffer.MarkRejected(row, why)
	}
	b.Window.Tracker.Withdraw(token)

	// The keys that are already blocked may be those of later rows, which must not defer earlier ones.
	own := len(b.blocked)
	b.blocked = append(b.blocked, o.keys[token-1])
	return func(_ *outbox.Event, later uint64) bool { return b.blocksFrom(own, o.keys[later-1]) }
}

func (o *OutboxRows) Identify(ev *outbox.Event) checkpoint.Row {
	return checkpoint.RowOf(ev).WithOrigin(o.generation, 0)
}

func (o *OutboxRows) Admit(b *Batch, ev *outbox.Event, row checkpoint.Row) bool {
	deadLetters := b.reader.table.Deps.DeadLetters
	key := o.orderKey(deadLetters, ev)
	if b.blocks(key) {
		return false
	}

	o.keys = append(o.keys, key)
	if deadLetters.AddIfBlocked(ev, row, outbox.Position{}) {
		b.Window.Tracker.AddDeadLetter(row)
		return false
	}
	return true
}

// Reject leaves the row, and later rows of its key, to the next poll if an earlier row of the key is
// in flight. If the earlier row's topic is unavailable, the next poll reads that row again, and a
// dead letter written now would wrongly block it.
func (o *OutboxRows) Reject(b *Batch, ev *outbox.Event, row checkpoint.Row, token uint64, why error) error {
	buffer := b.reader.table.Deps.DeadLetters.Buffer
	key := o.keys[token-1]
	precedes := func(other uint64) bool { return other < token && o.keys[other-1].same(key) }
	if on, _ := buffer.Enabled(); on && buffer.BlocksKeys() && slices.ContainsFunc(b.Window.Tracker.InFlightTokens(), precedes) {
		b.blocked = append(b.blocked, key)
		b.Window.Tracker.Withdraw(token)
		return nil
	}
	return b.Window.DeadLetter(ev, row, token, outbox.Position{}, why)
}

// orderKey holds the hashes of the record key and topic within which events are ordered. A zero key
// means no key. A zero topic is unknown and matches every topic.
type orderKey struct{ key, topic uint64 }

// unknownKey is the hash of a key that could not be read. It matches every key.
const unknownKey = 1

// same reports whether events with these keys must stay in order.
func (k orderKey) same(other orderKey) bool {
	sameKey := k.key == other.key || k.key == unknownKey || other.key == unknownKey
	return k.key != 0 && other.key != 0 && sameKey && (k.topic == other.topic || k.topic == 0 || other.topic == 0)
}

func (o *OutboxRows) orderKey(deadLetters *delivery.DeadLetters, ev *outbox.Event) (k orderKey) {
	if ev.KeyUnread {
		k.key = unknownKey
	} else if key := deadLetters.Key(ev); key != nil {
		k.key = max(unknownKey+1, maphash.Bytes(o.seed, key))
	}

	// If the row names a topic that is invalid or not allowed, the fix decides where it goes.
	if topic := deadLetters.Topic(ev); topic != "" && (ev.Topic == nil || string(ev.Topic) == topic) {
		k.topic = max(1, maphash.String(o.seed, topic))
	}
	return k
}

// blocks reports whether an earlier row with this key was deferred, and then defers this one too. If its
// topic or key is unknown, that can block rows which the earlier one does not.
func (b *Batch) blocks(k orderKey) bool { return b.blocksFrom(0, k) }

// blocksFrom is blocks for the keys from an index of b.blocked.
func (b *Batch) blocksFrom(index int, k orderKey) bool {
	if !slices.ContainsFunc(b.blocked[index:], k.same) {
		return false
	}
	if !slices.Contains(b.blocked[index:], k) {
		b.blocked = append(b.blocked, k)
	}
	return true
}
