package cli

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"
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
		time.AfterFunc(logWriteTimeout-time.Millisecond, func() { close(out.reading) })

		fmt.Fprintln(NewLogQueue(out, "text"), "first")
		if got := out.text.String(); got != "first\n" {
			t.Errorf("the log has %q after the write", got)
		}
	})
}

func TestBlockedLogKeepsSomeLinesAndCountsTheRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out := &slowLog{reading: make(chan struct{})}
		queue := NewLogQueue(out, "json")

		began := time.Now()
		var kept strings.Builder
		for n := range maxQueuedLines + 7 {
			fmt.Fprintln(queue, n)
			if n < maxQueuedLines {
				fmt.Fprintln(&kept, n)
			}
		}
		if waited := time.Since(began); waited != logWriteTimeout {
			t.Errorf("the writes took %v, want %v", waited, logWriteTimeout)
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
