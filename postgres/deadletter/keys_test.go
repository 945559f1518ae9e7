package deadletter

import "testing"

func TestKeyLimit(t *testing.T) {
	if limit := KeyLimitFor(64 << 20); limit < 1_000_000 || !limit.Near(600_000) || limit.Near(100_000) {
		t.Errorf("the default limit is %d, or it warns at the wrong number", limit)
	}
	for _, keys := range []int{50_001, 1 << 19, 1<<20 + 1, 30_000_000} {
		if memory := MemoryFor(keys); KeyLimitFor(memory).Near(keys) {
			t.Errorf("the advised %v does not end the warning for %d keys", memory, keys)
		}
	}
}
