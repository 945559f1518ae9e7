package settle

import (
	"crypto/sha256"
	"encoding/binary"

	"walrelay/outbox"
)

// BlockedKeys is the set of (topic, key) pairs that have a dead letter. The empty topic blocks the
// key on all topics. It is used for a row without a valid topic name, which could go to any topic
// once it is fixed. Likewise, a row whose key is unknown blocks all keys of its topic.
//
// Keys can be long and numerous, so only digests are stored. The zero value is an empty set. It is
// not safe for concurrent use.
type BlockedKeys struct {
	first  *positionTable             // position of each key's oldest dead letter
	topics map[string]outbox.Position // position of each topic's oldest dead letter with an unknown key
	text   []byte                     // scratch buffer for digest
}

// Block blocks the key from the given position on. A nil key is ignored.
func (b *BlockedKeys) Block(topic string, key []byte, at outbox.Position) {
	if key == nil || b.blocksAll(topic, at) {
		return
	}
	if b.first == nil {
		b.first = new(positionTable)
	}
	b.first.lower(b.digest(topic, key), at)
}

// BlockAll blocks every key of the topic from the given position on.
func (b *BlockedKeys) BlockAll(topic string, at outbox.Position) {
	if b.topics == nil {
		b.topics = make(map[string]outbox.Position)
	}
	if first, blocked := b.topics[topic]; !blocked || at.Before(first) {
		b.topics[topic] = at
	}
}

// Blocks reports whether a dead letter blocks the row. A redelivered row that precedes the dead
// letter is not blocked: it was already published and may have been deleted. A polled row has the
// zero position and is blocked by any dead letter of its key.
func (b *BlockedKeys) Blocks(topic string, key []byte, at outbox.Position) bool {
	if b.Len() == 0 || key == nil {
		return false
	}

	for _, on := range [...]string{topic, ""} {
		first, blocked := b.first.get(b.digest(on, key))
		if blocked && follows(at, first) {
			return true
		}
	}
	return b.blocksAll(topic, at)
}

func (b *BlockedKeys) blocksAll(topic string, at outbox.Position) bool {
	for _, on := range [...]string{topic, ""} {
		first, blocked := b.topics[on]
		if blocked && follows(at, first) {
			return true
		}
	}
	return false
}

func follows(row, deadLetter outbox.Position) bool {
	return row == (outbox.Position{}) || !row.Before(deadLetter)
}

// Len returns the number of blocked (topic, key) pairs. A topic with all keys blocked counts as one.
func (b *BlockedKeys) Len() int { return b.first.len() + len(b.topics) }

func (b *BlockedKeys) digest(topic string, key []byte) keyDigest {
	b.text = append(append(append(b.text[:0], topic...), 0), key...)
	sum := sha256.Sum256(b.text)
	return keyDigest{bucket: binary.BigEndian.Uint16(sum[8:]) % positionBuckets, rest: binary.BigEndian.Uint64(sum[:])}
}
