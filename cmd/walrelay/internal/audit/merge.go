package audit

import (
	"context"
	"math/bits"
	"unsafe"
)

// cursor reads one sorted run.
type cursor[T any] struct {
	items     []item[T]
	at        int   // the current item
	next, end int64 // the unread part of the run, as file offsets
}

// head is the sort key of a cursor's current item.
type head struct {
	sortKey
	cursor int
}

// merger yields the items of a sorter in order. After an error it appears empty, so check err.
type merger[T any] struct {
	ctx     context.Context
	file    *tempFile
	cursors []cursor[T]
	heap    []head
	err     error
}

func (s *sorter[T]) merge(ctx context.Context) *merger[T] {
	err := s.finish()
	m := &merger[T]{ctx: ctx, file: &s.file, cursors: []cursor[T]{{items: s.run}}, err: err}
	var start int64
	for _, end := range s.ends {
		m.cursors = append(m.cursors, cursor[T]{items: make([]item[T], 0, max(16, mergeItems/len(s.ends))), next: start, end: end})
		start = end
	}

	for i := range m.cursors {
		if c := &m.cursors[i]; len(c.items) > 0 || m.refill(c) {
			m.heap = append(m.heap, head{c.items[0].sortKey, i})
		}
	}

	for i := len(m.heap)/2 - 1; i >= 0; i-- {
		siftDown(m.heap, i)
	}

	return m
}

// refill reads the next items of a run and reports whether there were any.
func (m *merger[T]) refill(c *cursor[T]) bool {
	if m.err != nil || c.next == c.end {
		return false
	}

	size := int64(unsafe.Sizeof(item[T]{}))
	c.items = c.items[:min(int64(cap(c.items)), (c.end-c.next)/size)]
	c.at = 0

	m.err = m.ctx.Err()
	if m.err == nil {
		m.err = m.file.readAt(rawBytes(c.items), c.next)
	}

	c.next += int64(len(c.items)) * size
	return m.err == nil
}

// peek returns the smallest remaining item, or nil. The item is valid until advance.
func (m *merger[T]) peek() *item[T] {
	if len(m.heap) == 0 || m.err != nil {
		return nil
	}
	c := &m.cursors[m.heap[0].cursor]
	return &c.items[c.at]
}

func (m *merger[T]) advance() {
	c := &m.cursors[m.heap[0].cursor]
	c.at++
	if c.at < len(c.items) || m.refill(c) {
		m.heap[0].sortKey = c.items[c.at].sortKey
	} else {
		last := len(m.heap) - 1
		m.heap[0] = m.heap[last]
		m.heap = m.heap[:last]
	}

	if len(m.heap) > 1 {
		siftDown(m.heap, 0)
	}
}

// appendGroup moves the leading items with this hash to dst.
func (m *merger[T]) appendGroup(dst []item[T], hash uint64) []item[T] {
	for next := m.peek(); next != nil && next.hash == hash; next = m.peek() {
		dst = append(dst, *next)
		m.advance()
	}
	return dst
}

func siftDown(heap []head, i int) {
	moved := heap[i]
	for child := 2*i + 1; child < len(heap); child = 2*i + 1 {
		if child+1 < len(heap) {
			// Pick the smaller child by subtraction: a branch on random hashes is unpredictable.
			_, borrow := bits.Sub64(heap[child+1].within, heap[child].within, 0)
			_, borrow = bits.Sub64(heap[child+1].hash, heap[child].hash, borrow)
			child += int(borrow)
		}

		if !heap[child].less(moved.sortKey) {
			break
		}

		heap[i] = heap[child]
		i = child
	}

	heap[i] = moved
}
