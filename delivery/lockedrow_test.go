package delivery

import (
	"testing"
	"testing/synctest"
	"time"

	"walrelay/checkpoint"
	"walrelay/postgres/settle"
)

func TestLockWatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w LockWatch
		first := checkpoint.Row{RowID: 1}
		second := checkpoint.Row{RowID: 2}
		for range 60 {
			w.observe(first, settle.Locked)
			w.observe(second, settle.Locked)
			w.observe(checkpoint.Row{RowID: 3}, settle.Touched)
			time.Sleep(time.Second)
		}

		if got := w.Current(); got == nil || got.Row != first || time.Since(got.Since) != time.Minute {
			t.Fatalf("got %+v, want the first row for a minute", got)
		}

		w.observe(first, settle.Touched)
		if w.Current() != nil {
			t.Error("a settled row is reported")
		}

		w.observe(second, settle.Locked)
		time.Sleep(lockExpiry)
		if w.Current() != nil {
			t.Error("a row that another leader may have settled is reported")
		}

		w.observe(first, settle.Invisible)
		w.observe(second, settle.Locked)
		if w.Current() != nil {
			t.Error("a row that waits for a commit is reported")
		}
	})
}
