package delivery

import (
	"testing"
	"testing/synctest"
	"time"

	"walrelay/checkpoint"
)

func TestLockWatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w LockWatch
		first := checkpoint.Row{RowID: 1}
		second := checkpoint.Row{RowID: 2}
		for range 60 {
			w.observe(first, checkpoint.Locked)
			w.observe(second, checkpoint.Locked)
			w.observe(checkpoint.Row{RowID: 3}, checkpoint.Touched)
			time.Sleep(time.Second)
		}

		if got := w.Current(); got == nil || got.Row != first || time.Since(got.Since) != time.Minute {
			t.Fatalf("got %+v, want the first row for a minute", got)
		}

		w.observe(first, checkpoint.Touched)
		if w.Current() != nil {
			t.Error("a settled row is reported")
		}

		w.observe(second, checkpoint.Locked)
		time.Sleep(lockExpiry)
		if w.Current() != nil {
			t.Error("a row that another leader may have settled is reported")
		}

		w.observe(first, checkpoint.Invisible)
		w.observe(second, checkpoint.Locked)
		if w.Current() != nil {
			t.Error("a row that waits for a commit is reported")
		}
	})
}
