package decoder

import "testing"

func TestDecodeAllocatesNothing(t *testing.T) {
	rows := map[string][]byte{"of the outbox": encodeInsert(1, nativeText()), "of another relation": encodeInsert(2, nativeText())}
	large := largeRow("payload")

	for name, msg := range rows {
		d := described(t, nativeColumns(), 0)
		if _, err := d.Decode(encodeRelation(2, "public", "other", nativeColumns())); err != nil {
			t.Fatal(err)
		}

		allocs := testing.AllocsPerRun(1000, func() {
			if _, err := d.Decode(msg); err != nil {
				t.Fatal(err)
			}
		})
		if allocs != 0 {
			t.Errorf("row %s: %v allocations", name, allocs)
		}
	}

	columns := nativeColumns()
	columns[colAggregateID].oid = 2950
	columns[colPartitionKey].oid = 20
	keys := encodeInsert(1, set(set(nativeText(), colAggregateID, text(exampleUUID)), colPartitionKey, text("7")))
	d := described(t, columns, 0)
	if allocs := testing.AllocsPerRun(1000, func() {
		if _, err := d.Decode(keys); err != nil {
			t.Fatal(err)
		}
	}); allocs != 0 {
		t.Errorf("uuid and integer keys: %v allocations", allocs)
	}

	for kind, msg := range map[Kind][]byte{KindBegin: examples()[0], KindCommit: examples()[1]} {
		if allocs := testing.AllocsPerRun(1000, func() {
			if _, err := d.Decode(msg); err != nil {
				t.Fatal(err)
			}
		}); allocs != 0 {
			t.Errorf("%s: %v allocations", kind, allocs)
		}
	}

	d = described(t, largeFirst(), 10)
	r := &generatedRow{}
	if allocs := testing.AllocsPerRun(1000, func() {
		*r = generatedRow{head: large}
		if _, err := d.DecodeLarge(r, len(large)); err != nil {
			t.Fatal(err)
		}
	}); allocs != 0 {
		t.Errorf("large row: %v allocations", allocs)
	}
}

// BenchmarkDecodeInsert decodes a row of 11 columns and about 300 bytes.
func BenchmarkDecodeInsert(b *testing.B) {
	msg := encodeInsert(1, nativeText())
	d := described(b, nativeColumns(), 0)
	b.SetBytes(int64(len(msg)))
	b.ReportAllocs()
	for b.Loop() {
		if _, err := d.Decode(msg); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkDecodeTransaction decodes a transaction of one row, in which Begin and Commit weigh the most.
func BenchmarkDecodeTransaction(b *testing.B) {
	d := described(b, nativeColumns(), 0)
	transaction := [][]byte{examples()[0], encodeInsert(1, nativeText()), examples()[1]}
	b.ReportAllocs()
	for b.Loop() {
		for _, msg := range transaction {
			if _, err := d.Decode(msg); err != nil {
				b.Fatal(err)
			}
		}
	}
}
