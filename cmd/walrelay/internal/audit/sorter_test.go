package audit

import (
	"bytes"
	"math/rand/v2"
	"reflect"
	"testing"
)

func TestSorterReturnsEveryItemInOrder(t *testing.T) {
	for _, n := range []int{0, 1, 1000, runItems, 3*runItems + 17} {
		var s sorter[uint64]
		var sum uint64
		random := rand.New(rand.NewPCG(1, uint64(n)))
		for i := range n {
			key := sortKey{random.Uint64(), random.Uint64()}
			if i%4 == 0 { // a few hot keys
				key.hash %= 10
			}
			sum += key.within
			if err := s.add(key, key.within); err != nil {
				t.Fatal(err)
			}
		}

		if err := s.finish(); err != nil {
			t.Fatal(err)
		}

		var previous sortKey
		count := 0
		m := s.merge(t.Context())
		for ; m.peek() != nil; m.advance() {
			if m.peek().less(previous) {
				t.Fatalf("item %d of %d is out of order", count, n)
			}
			previous = m.peek().sortKey
			sum = sum - m.peek().entry
			count = count + 1
		}
		if count != n || sum != 0 || m.err != nil {
			t.Errorf("got %d of %d items, checksum off by %d, error %v", count, n, sum, m.err)
		}
		s.close()
	}
}

func TestLabelsRoundTrip(t *testing.T) {
	var store labels
	defer store.close()
	want := map[labelRef]label{}
	for i := range byte(5) {
		l := label{
			recordName: []byte("Order"), payload: []byte("{}"), eventID: []byte{i}, rowID: []byte("7"),
			key: bytes.Repeat([]byte{i}, labelBuffer/3), created: 1, timestamp: -2, tombstone: i%2 == 0,
		}
		ref, err := store.add(&l)
		if err != nil {
			t.Fatal(err)
		}
		want[ref] = l
	}

	for ref, l := range want {
		if got, err := store.get(ref); err != nil || !reflect.DeepEqual(got, l) {
			t.Errorf("label %d differs, error %v", l.eventID[0], err)
		}
	}
}
