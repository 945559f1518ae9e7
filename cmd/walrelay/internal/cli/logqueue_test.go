package main

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/internal/localdev"
	"walrelay/test/harness"
)

// slowLog is a log whose writes wait until reading is closed.
type slowLog struct {
	reading chan struct{}
	text    strings.Builder
}

func (l *slowLog) Write(line []byte) (int, error) {
	<-l.reading
	return l.text.Write(line)
}

func TestLogIsSynchronousUntilAWriteBlocksForASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out := &slowLog{reading: make(chan struct{})}
		time.AfterFunc(cli.LogWriteTimeout-time.Millisecond, func() { close(out.reading) })

		fmt.Fprintln(cli.NewLogQueue(out, "text"), "first")
		if got := out.text.String(); got != "first\n" {
			t.Errorf("the log has %q after the write", got)
		}
	})
}

func TestBlockedLogKeepsSomeLinesAndCountsTheRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out := &slowLog{reading: make(chan struct{})}
		queue := cli.NewLogQueue(out, "json")

		began := time.Now()
		var kept strings.Builder
		for n := range cli.MaxQueuedLines + 7 {
			fmt.Fprintln(queue, n)
			if n < cli.MaxQueuedLines {
				fmt.Fprintln(&kept, n)
			}
		}
		if waited := time.Since(began); waited != cli.LogWriteTimeout {
			t.Errorf("the writes took %v, want %v", waited, cli.LogWriteTimeout)
		}

		close(out.reading)
		synctest.Wait()
		fmt.Fprintln(queue, "synchronous again")

		rest, inOrder := strings.CutPrefix(out.text.String(), kept.String())
		const end = `"msg":"log lines were dropped because standard error was blocked","lines":7}` + "\nsynchronous again\n"
		if !inOrder || !strings.HasSuffix(rest, end) || strings.Count(rest, "\n") != 2 {
			t.Errorf("after the queued lines, the log has:\n%s", rest)
		}
	})
}

func TestRunExitsAlthoughItsLogIsBlocked(t *testing.T) {
	if testing.Short() {
		t.Skip("needs PostgreSQL: not with -short")
	}

	broker := harness.FakeKafka(t, localdev.BrokerOptions{})
	t.Setenv("DATABASE_URL", harness.Postgres(t).URL("missing"))
	t.Setenv("KAFKA_BROKERS", broker.Addr())
	t.Setenv("HTTP_ADDR", "off")

	out := &slowLog{reading: make(chan struct{})}
	defer close(out.reading)
	if code := execute(t.Context(), []string{"run"}, io.Discard, out); code != cli.ExitFailure {
		t.Errorf("exit code %d, want %d", code, cli.ExitFailure)
	}
}
