package cli

import (
	"log/slog"
	"os"
	"os/signal"
	"syscall"
	"testing"
	"time"
)

// waitTimeout bounds waits that normally take milliseconds.
const waitTimeout = 30 * time.Second

func TestSecondSignalEndsTheWait(t *testing.T) {
	aborted := make(chan struct{})
	ctx, stop := StopOnSignals(t.Context(), slog.New(slog.DiscardHandler), func() { close(aborted) })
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

func TestHangupStopsButNeverAborts(t *testing.T) {
	defer signal.Reset(syscall.SIGHUP, syscall.SIGPIPE)
	aborted := make(chan struct{})
	ctx, stop := StopOnSignals(t.Context(), slog.New(slog.DiscardHandler), func() { close(aborted) }, syscall.SIGHUP)
	defer stop()

	for range 3 {
		if err := syscall.Kill(os.Getpid(), syscall.SIGHUP); err != nil {
			t.Fatal(err)
		}
		<-ctx.Done()

		select {
		case <-aborted:
			t.Fatal("a repeated hangup aborted the shutdown")
		case <-time.After(duplicateSignalWindow):
		}
	}

	if len(Hangup()) != 1 {
		t.Error("a command would not handle SIGHUP")
	}
	signal.Ignore(syscall.SIGHUP)
	if len(Hangup()) != 0 {
		t.Error("a command would handle SIGHUP under nohup")
	}
}
