package replication

import (
	"slices"
	"testing"

	"github.com/jackc/pglogrepl"
)

func TestServerShutdownIsDetected(t *testing.T) {
	const approved = 100
	for name, c := range map[string]struct {
		requests []pglogrepl.LSN
		want     []int // the requests that begin a grace period
		graceOn  bool
	}{
		"one unconfirmed LSN": {[]pglogrepl.LSN{200, 200, 200, 200, 200, 200}, []int{4}, true},
		"a confirmed LSN":     {[]pglogrepl.LSN{100, 100, 100, 100, 100, 100}, nil, false},
		"an advancing LSN":    {[]pglogrepl.LSN{200, 200, 200, 300, 300, 300}, nil, false},
		"a false alarm":       {[]pglogrepl.LSN{200, 200, 200, 200, 200, 300}, []int{4}, false},
	} {
		var s serverShutdown
		var got []int
		for i, end := range c.requests {
			if s.detect(end, approved) {
				got = append(got, i)
			}
		}
		if !slices.Equal(got, c.want) || s.until.IsZero() == c.graceOn {
			t.Errorf("%s: detected at %v, with a grace period until %v", name, got, s.until)
		}
	}
}
