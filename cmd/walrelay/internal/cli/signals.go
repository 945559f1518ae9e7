package cli

import (
	"context"
	"log/slog"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"
)

// duplicateSignalWindow is how long a repeated signal is ignored. timeout(1) and some supervisors
// signal the process and then its process group.
const duplicateSignalWindow = 250 * time.Millisecond

// Hangup returns the signal that a closed terminal sends, unless it is ignored, as under nohup.
func Hangup() []os.Signal {
	if signal.Ignored(syscall.SIGHUP) {
		return nil
	}
	return []os.Signal{syscall.SIGHUP}
}

// StopOnSignals returns a context that the first SIGTERM, SIGINT or further signal cancels. The second
// signal calls abort, and the third kills the process. The returned function removes the handler.
func StopOnSignals(ctx context.Context, log *slog.Logger, abort func(), further ...os.Signal) (context.Context, func()) {
	ctx, cancel := context.WithCancel(ctx)
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, append(further, syscall.SIGTERM, syscall.SIGINT)...)

	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		var first time.Time
		for {
			select {
			case sig := <-signals:
				if sig == syscall.SIGHUP {
					signal.Ignore(syscall.SIGPIPE) // the reader of the output, such as tee, has ended too
				}

				switch {
				case first.IsZero():
					log.Info("signal received: waiting for in-flight records; send it again to stop immediately", "signal", sig.String())
					first = time.Now()
					cancel()
				case sig == syscall.SIGHUP: // both the shell and the kernel send one
				case time.Since(first) > duplicateSignalWindow:
					log.Warn("stopping at once: unconfirmed events will be redelivered", "signal", sig.String())
					signal.Stop(signals) // a third signal now kills the process
					abort()
					return
				}
			case <-done:
				return
			}
		}
	})

	return ctx, func() {
		signal.Stop(signals)
		close(done)
		wg.Wait()
		cancel()
	}
}
