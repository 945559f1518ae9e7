package deadletter

import (
	"slices"
	"testing"
)

func TestNumbers(t *testing.T) {
	var all, excluded Numbers
	var want []int64
	for i := range int64(3*chunkRows + 2) {
		all.add(i * i * i)
		if i%3 == 0 {
			excluded.add(i*i*i - 1)
			excluded.add(i * i * i)
		} else {
			want = append(want, i*i*i)
		}
	}

	rest := all.Without(excluded)
	chunks := slices.Collect(rest.chunks)
	if len(chunks) != 3 || rest.Len() != len(want) || !slices.Equal(slices.Concat(chunks...), want) {
		t.Errorf("got %d numbers in %d chunks, want %d in 3", rest.Len(), len(chunks), len(want))
	}
}
