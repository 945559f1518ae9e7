package sink

import (
	"sync"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kgo"
)

// pool holds idle entries, and accounts for the memory of those in flight. A sync.Pool would mostly
// miss, because entries are acquired and released on different goroutines, and it could not bound
// the retained bytes.
//
// put pushes onto the lock-free stack free. get pops from taken, and refills it by swapping out the
// whole stack. No single entry is popped from free, which avoids the ABA problem.
type pool struct {
	limit int64 // bytes for all entries, idle or in flight
	free  atomic.Pointer[Entry]
	idle  atomic.Int64 // bytes of idle entries
	used  atomic.Int64 // bytes of accepted entries that have not been returned

	mu struct {
		sync.Mutex
		taken *Entry
	}
}

const (
	defaultBufferBytes = 8 << 20

	retainedBytes = 64 << 10 // the largest buffer that router.Record.Reset retains
	entryBytes    = 768      // an Entry, its promise and kgo's bookkeeping

	// An entry that exceeds smallEntryBytes and maxOversize times its last record is not reused.
	// Otherwise occasional large records would enlarge every entry, and few would fit the limit.
	smallEntryBytes = 4 << 10
	maxOversize     = 8
)

// FreeBytes returns how much of Config.BufferBytes is not taken by records in flight. Produce does
// not enforce that limit: the caller should pause while the result is not positive. It rises when
// an Acker is called or Wake is signaled.
func (p *Producer) FreeBytes() int64 { return p.pool.limit - p.pool.used.Load() }

// footprint returns the bytes of memory that the entry retains.
func (e *Entry) footprint() int64 {
	return int64(entryBytes + e.Record.Footprint() + cap(e.encoded) + cap(e.recordName))
}

// charge counts an accepted entry as in flight, or updates its size.
func (pl *pool) charge(e *Entry) {
	bytes := e.footprint()
	pl.used.Add(bytes - e.charged)
	e.charged = bytes
	pl.trim()
}

func (pl *pool) get() *Entry {
	pl.mu.Lock()
	e := pl.mu.taken
	if e == nil {
		e = pl.free.Swap(nil)
	}
	if e == nil {
		pl.mu.Unlock()
		return nil
	}

	pl.mu.taken = e.next
	e.next = nil
	pl.mu.Unlock()

	pl.idle.Add(-e.footprint())
	return e
}

func (pl *pool) put(e *Entry) {
	used := pl.used.Add(-e.charged)
	needed := int64(max(e.size, len(e.payload), len(e.Record.Value)))
	e.Record.Reset() // drops oversized buffers
	e.kafka = kgo.Record{}
	e.lane = nil
	e.acker = nil
	e.payload = nil
	e.charged = 0
	e.schema = nil
	e.contentType = nil

	if cap(e.encoded)+cap(e.recordName) > retainedBytes {
		e.encoded = nil
		e.recordName = nil
	}

	retained := e.footprint()
	if retained > max(smallEntryBytes, maxOversize*needed) {
		return
	}
	if pl.idle.Add(retained)+used > pl.limit+retainedBytes { // the last record may overshoot the limit
		pl.idle.Add(-retained)
		return
	}

	for {
		head := pl.free.Load()
		e.next = head
		if pl.free.CompareAndSwap(head, e) {
			return
		}
	}
}

// trim discards idle entries until all entries fit the limit. Without it, large records would add
// to the many entries that a backlog of small ones has left.
func (pl *pool) trim() {
	for pl.idle.Load()+pl.used.Load() > pl.limit+retainedBytes {
		if pl.get() == nil {
			return
		}
	}
}
