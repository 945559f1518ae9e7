package deadletter

import (
	"encoding/binary"
	"iter"
)

// chunkRows is how many dead letters a command handles at a time.
const chunkRows = 2000

// Numbers is an ascending list of dead-letter numbers. It stores their differences, which usually take a byte each.
type Numbers struct {
	deltas []byte
	last   int64
	count  int
}

// Len returns the length of the list.
func (n Numbers) Len() int { return n.count }

// add appends a number that is higher than all others.
func (n *Numbers) add(number int64) {
	n.deltas = binary.AppendVarint(n.deltas, number-n.last)
	n.last = number
	n.count++
}

func (n Numbers) all(yield func(int64) bool) {
	var number int64
	for rest := n.deltas; len(rest) > 0; {
		delta, size := binary.Varint(rest)
		number += delta
		rest = rest[size:]
		if !yield(number) {
			return
		}
	}
}

// chunks yields the numbers in slices of up to chunkRows.
func (n Numbers) chunks(yield func([]int64) bool) {
	var chunk []int64
	for number := range n.all {
		chunk = append(chunk, number)
		if len(chunk) == chunkRows || number == n.last {
			if !yield(chunk) {
				return
			}
			chunk = nil
		}
	}
}

// tail returns the last count numbers.
func (n Numbers) tail(count int) (last []int64) {
	skip := n.count - count
	for number := range n.all {
		skip--
		if skip < 0 {
			last = append(last, number)
		}
	}
	return last
}

// Without returns the numbers that are not in other.
func (n Numbers) Without(other Numbers) (rest Numbers) {
	next, stop := iter.Pull(other.all)
	defer stop()

	excluded, more := next()
	for number := range n.all {
		for more && excluded < number {
			excluded, more = next()
		}
		if !more || excluded != number {
			rest.add(number)
		}
	}

	return rest
}
