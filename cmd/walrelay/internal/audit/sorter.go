package audit

import (
	"cmp"
	"slices"
	"unsafe"
)

// sortKey orders items. Sorting is fastest if hash is uniformly distributed.
type sortKey struct{ hash, within uint64 }

func (k sortKey) less(o sortKey) bool {
	return k.hash < o.hash || k.hash == o.hash && k.within < o.within
}

// item is the unit of sorting. T must not contain pointers, because items are written as raw bytes.
type item[T any] struct {
	sortKey
	entry T
}

const (
	runItems   = 1 << 16 // sorted in memory at a time
	mergeItems = 1 << 15 // buffered for all runs together during the merge
	bucketBits = 16
)

// sorter is an external merge sort. It uses no file if all items fit in one run.
type sorter[T any] struct {
	run, scratch []item[T]
	file         tempFile
	ends         []int64 // the file offset at which each run ends
	finished     bool
}

func (s *sorter[T]) add(key sortKey, entry T) error {
	if s.run == nil {
		s.run = make([]item[T], 0, runItems)
	}

	if len(s.run) == runItems {
		if err := s.spill(); err != nil {
			return err
		}
	}

	s.run = append(s.run, item[T]{key, entry})
	return nil
}

// sortRun distributes the run into buckets by the top bits of the hash, then sorts each bucket.
// Most buckets hold one or two items.
func (s *sorter[T]) sortRun() {
	next := make([]int32, 1<<bucketBits)
	for i := range s.run {
		next[s.run[i].hash>>(64-bucketBits)]++
	}

	var start int32
	for b, n := range next {
		next[b] = start
		start += n
	}

	sorted := slices.Grow(s.scratch[:0], len(s.run))[:len(s.run)]
	for i := range s.run {
		b := s.run[i].hash >> (64 - bucketBits)
		sorted[next[b]] = s.run[i]
		next[b]++
	}

	start = 0
	for _, end := range next {
		if end-start > 1 {
			sortBucket(sorted[start:end])
		}
		start = end
	}

	s.run, s.scratch = sorted, s.run
}

func sortBucket[T any](items []item[T]) {
	const insertionSortLimit = 24
	if len(items) > insertionSortLimit {
		slices.SortFunc(items, func(a, b item[T]) int {
			return cmp.Or(cmp.Compare(a.hash, b.hash), cmp.Compare(a.within, b.within))
		})
		return
	}

	for i := 1; i < len(items); i++ {
		moved := items[i]
		j := i
		for ; j > 0 && moved.less(items[j-1].sortKey); j-- {
			items[j] = items[j-1]
		}
		items[j] = moved
	}
}

func (s *sorter[T]) spill() error {
	s.sortRun()
	if err := s.file.append(rawBytes(s.run)); err != nil {
		return err
	}

	s.ends = append(s.ends, s.file.size)
	s.run = s.run[:0]
	return nil
}

// finish sorts the last run and frees the buffers. Nothing may be added afterwards. Call it only to free them before merge does.
func (s *sorter[T]) finish() (err error) {
	switch {
	case s.finished:
	case len(s.ends) == 0:
		s.sortRun()
	default:
		err = s.spill()
		s.run = nil
	}

	s.finished = true
	s.scratch = nil
	return err
}

func (s *sorter[T]) close() {
	s.file.close()
	s.run = nil
	s.scratch = nil
}

func rawBytes[T any](items []item[T]) []byte {
	return unsafe.Slice((*byte)(unsafe.Pointer(unsafe.SliceData(items))), len(items)*int(unsafe.Sizeof(item[T]{})))
}
