package main

import (
	"log/slog"
	"os"
	"syscall"
	"testing"
	"time"
)

func TestSecondSignalEndsTheWait(t *testing.T) {
	aborted := make(chan struct{})
	ctx, stop := stopOnSignals(t.Context(), slog.New(slog.DiscardHandler), func() { close(aborted) })
	defer stop()

	interrupt := func() {
		t.Helper()
		if err := syscall.Kill(os.Getpid(), syscall.SIGINT); err != nil {
			t.Fatal(err)
		}
	}

	interrupt()
	select {
	case <-ctx.Done():
	case <-time.After(waitTimeout):
		t.Fatal("the first signal did not end the context")
	}

	interrupt() // a duplicate of the first
	select {
	case <-aborted:
		t.Fatal("a duplicate signal aborted the shutdown")
	case <-time.After(duplicateSignalWindow + 50*time.Millisecond):
	}

	interrupt()
	select {
	case <-aborted:
	case <-time.After(waitTimeout):
		t.Fatal("the second signal did not end the wait")
	}
}
