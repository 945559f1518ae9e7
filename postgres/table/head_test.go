package table

import "testing"

func TestWithEpoch(t *testing.T) {
	const epoch = 1 << 32
	for name, c := range map[string]struct {
		xid        uint32
		next, want uint64
	}{
		"first epoch":                  {700, 900, 700},
		"later epoch":                  {700, 3*epoch + 900, 3*epoch + 700},
		"before a wraparound":          {epoch - 5, epoch + 9, epoch - 5},
		"frozen, over 2^31 ids ago":    {700, epoch + 9, 700},
		"no transaction at checkpoint": {900, epoch + 900, epoch + 900},
		"the epoch was reset":          {5000, 900, 0},
	} {
		if got := withEpoch(c.xid, c.next); got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}
