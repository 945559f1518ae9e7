package audit

import (
	"hash/maphash"
	"strconv"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/outbox/identity"
)

// rowEntry describes the record that a published row should have produced. All times in entries
// are Unix milliseconds.
type rowEntry struct {
	key       uint64 // see hashKey
	label     labelRef
	rank      int64 // increases in the order in which rows were written
	topic     int32 // index into Report.Topics, or noTopic
	partition int32 // from ROUTER_PARTITION, or anyPartition
	candidacy candidacy
}

// anyPartition means that the row does not choose its partition.
const anyPartition = -1

// recordEntry describes a record on Kafka.
type recordEntry struct {
	key       uint64
	offset    int64
	commit    uint64 // commit LSN from the position header, or 0
	timestamp int64
	partition int32 // index into pass.partitions
	schemaID  uint32
	placement placement
	replayed  bool
	ambiguous bool // the id is not a UUID and the record does not name its outbox
}

// The seeds are random, so a hash collision does not recur in the next audit.
var (
	idSeed    = maphash.MakeSeed()
	checkSeed = maphash.MakeSeed()
	keySeed   = maphash.MakeSeed()
	valueSeed = maphash.MakeSeed()
)

// noKey is the hash of a null key. Records without a key are not ordered.
const noKey = 0

func hashKey(key []byte) uint64 {
	if key == nil {
		return noKey
	}
	return max(maphash.Bytes(keySeed, key), 1)
}

// fingerprint returns the sort key of a row or record: a hash of the event id, then an independent
// hash of id, key and value. A row and a record match only if all 128 bits are equal.
func (a *audit) fingerprint(id []byte, key uint64, value []byte, hasSchemaID bool) sortKey {
	content := maphash.Bytes(checkSeed, id) + key
	if value != nil && !a.o.IgnoreValues {
		if hasSchemaID {
			// Ignore the value of the schema id, because the subject's latest schema changes over time.
			value = identity.WithoutSchemaID(value)
			content++
		}
		content += maphash.Bytes(valueSeed, value)
	}
	return sortKey{maphash.Bytes(idSeed, id), content}
}

// commitLSN returns the LSN in a record's position header (timeline/LSN/ordinal), or 0.
func commitLSN(r *kgo.Record) uint64 {
	const (
		from   = 9
		to     = 25
		length = 34
	)

	position := identity.Header(r, identity.PositionHeader)
	if len(position) != length {
		return 0
	}

	lsn, err := strconv.ParseUint(string(position[from:to]), 16, 64)
	if err != nil {
		return 0
	}

	return lsn
}
