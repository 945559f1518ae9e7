package requests

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/postgres/deadletter"
)

// requestWatch tells the operator after Ctrl-C whether the command has stored its request. The relay applies a stored
// request without the command, so Ctrl-C does not cancel a discard.
type requestWatch struct {
	interrupted context.Context
	storing     sync.RWMutex // each call of Store holds a read lock
	stored      atomic.Int64 // tables
	unknown     atomic.Bool  // the result of a commit
}

// WatchInterrupt handles Ctrl-C until stop is called. The signal still ends the process, so that a calling script stops too.
func (s *Session) WatchInterrupt(cmd *cobra.Command) (stop func()) {
	interrupted, interrupt := context.WithCancel(cmd.Context())
	w := &requestWatch{interrupted: interrupted}
	s.watch = w
	if signal.Ignored(os.Interrupt) {
		return interrupt
	}

	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt)

	out := cmd.ErrOrStderr()
	manyTables := cli.ActsOnFleet(cmd.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		if _, received := <-signals; !received {
			return
		}
		signal.Stop(signals)
		interrupt()
		w.storing.Lock() // for good, so that nothing is stored after the message
		fmt.Fprintln(out, "\nwalrelay: interrupted: "+w.outcome(manyTables))
		raiseInterrupt()
	})

	return func() {
		signal.Stop(signals)
		close(signals)
		wg.Wait()
		interrupt()
	}
}

// Store calls write with a context that Ctrl-C cancels, and records the result. Call WatchInterrupt first.
func (s *Session) Store(write func(context.Context) error) error {
	w := s.watch
	w.storing.RLock()
	defer w.storing.RUnlock()

	err := write(w.interrupted)
	if err == nil {
		w.stored.Add(1)
	} else if errors.Is(err, deadletter.ErrUnknownResult) {
		w.unknown.Store(true)
	}
	return err
}

func (w *requestWatch) outcome(manyTables bool) string {
	switch stored := int(w.stored.Load()); {
	case stored > 0 && manyTables:
		return fmt.Sprintf("the request is still in effect for %s; run the command again for any others", printer.Count(stored, "table"))
	case stored > 0:
		return "the request is still in effect, and the relay applies it without this command"
	case w.unknown.Load():
		return "it is unknown whether the request is in effect; run the command again to be sure that it is"
	}
	return "no request was stored, and nothing was changed"
}

// raiseInterrupt ends the process as Ctrl-C does without a handler.
func raiseInterrupt() {
	if self, err := os.FindProcess(os.Getpid()); err == nil && self.Signal(os.Interrupt) == nil {
		time.Sleep(time.Minute) // another thread receives the signal
	}
	os.Exit(cli.ExitFailure)
}
