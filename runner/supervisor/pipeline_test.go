package supervisor

import (
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"
)

func TestFailureLastsAcrossDifferentErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &Pipeline{db: &database{}, log: slog.New(slog.DiscardHandler)}
		p.current.Store(&instance{})

		began := time.Now()
		p.fail(errors.New("connection reset"))
		time.Sleep(time.Minute)
		p.fail(errors.New("connection refused"))

		if s := p.Status(); !s.Since.Equal(began) || !s.Last.At.Equal(time.Now()) || s.Last.Text != "connection refused" {
			t.Errorf("failed since %v with %+v, want since %v with the last error", s.Since, s.Last, began)
		}
	})
}
