package slotlifecycle

import (
	"errors"
	"io"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pglogrepl"

	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/table"
)

// crashLoop plays the sessions of a relay against a server that crashes.
type crashLoop struct {
	Crashes
	slot   slot.Status
	info   table.Info
	resets int
}

// newCrashLoop returns a relay whose first stream has reached LSN 200 before a crash.
func newCrashLoop(version int) *crashLoop {
	l := &crashLoop{slot: slot.Status{Slot: true, Plugin: "pgoutput", Restart: 1, ConfirmedFlush: 100, Current: 1000}, info: table.Info{Version: version}}
	l.start()
	l.crash()
	return l
}

func (l *crashLoop) start() {
	l.observeSlot(l.slot, l.info)
	l.observeServer(strconv.Itoa(l.resets))
}

// restart ends a stream at LSN 200 with an error, resets the statistics, and starts a session.
func (l *crashLoop) restart(err error) {
	l.StreamEnded(200, err)
	l.resets++
	l.start()
}

func (l *crashLoop) crash() { l.restart(io.EOF) }

func TestOnlyCrashesAtTheSameWALAddUp(t *testing.T) {
	for name, c := range map[string]struct {
		third func(*crashLoop)
		waits bool
	}{
		"crash":                       {(*crashLoop).crash, true},
		"crash that rewinds the slot": {func(l *crashLoop) { l.slot.ConfirmedFlush = 50; l.crash() }, true},
		"crash at an earlier LSN":     {func(l *crashLoop) { l.StreamEnded(150, io.EOF); l.resets++; l.start() }, true},
		"crash after progress":        {func(l *crashLoop) { l.StreamEnded(201, io.EOF); l.resets++; l.start() }, false},
		"restart or broken network":   {func(l *crashLoop) { l.StreamEnded(200, io.EOF); l.start() }, false},
		"crash during a pause":        {func(l *crashLoop) { l.resets++; l.start() }, false},
		"crash after a request":       {func(l *crashLoop) { l.restart(delivery.ErrOperatorRequest) }, false},
		"crash after Kafka's failure": {func(l *crashLoop) { l.restart(&delivery.PublishError{Err: io.EOF}) }, false},
		"unreadable statistics":       {func(l *crashLoop) { l.StreamEnded(200, io.EOF); l.observeServer("") }, false},
	} {
		l := newCrashLoop(160009)
		l.crash()
		must(t, l.waitError())

		c.third(l)
		if err := l.waitError(); (err != nil) != c.waits {
			t.Errorf("%s: the error is %v, want a wait: %v", name, err, c.waits)
		}
	}
}

func TestFailoversAfterWhichTheStreamContinuesDoNotAddUp(t *testing.T) {
	l := newCrashLoop(160009)
	for reached := range pglogrepl.LSN(2 * crashLimit) {
		l.StreamEnded(201+reached, io.EOF)
		l.resets++
		l.start()
		must(t, l.waitError())
	}
}

func waitingLoop(version int) *crashLoop {
	l := newCrashLoop(version)
	for range crashLimit - 1 {
		l.crash()
	}
	return l
}

func TestWaitAfterCrashesDoublesUpToAnHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := waitingLoop(160009)
		for _, minutes := range []time.Duration{5, 10, 20, 40, 60, 60} {
			time.Sleep(minutes*time.Minute - time.Second)
			if l.start(); l.waitError() == nil {
				t.Fatalf("the wait is shorter than %d minutes", minutes)
			}

			time.Sleep(time.Second)
			must(t, l.waitError())
			l.crash()
		}
	})
}

func TestWaitAfterCrashesEndsWithItsCause(t *testing.T) {
	for name, change := range map[string]func(*crashLoop){
		"dropped":              func(l *crashLoop) { l.slot = slot.Status{Current: 1000} },
		"invalidated":          func(l *crashLoop) { l.slot.WALStatus = "lost" },
		"replaced or advanced": func(l *crashLoop) { l.slot.ConfirmedFlush = 201 },
		"restored":             func(l *crashLoop) { l.slot.Current = 150 },
		"upgraded":             func(l *crashLoop) { l.info.Version = 160016 },
	} {
		l := waitingLoop(160009)
		change(l)
		if l.start(); l.waitError() != nil {
			t.Errorf("%s: %v", name, l.waitError())
		}
	}
}

func TestAdviceAfterCrashes(t *testing.T) {
	for version, bug := range map[int]string{160009: "temporary tables", 160010: "memory that it has freed", 160016: ""} {
		why, ok := errors.AsType[*postgres.ModeError](waitingLoop(version).waitError())
		if !ok || !why.Transient {
			t.Fatalf("%d: the error is %#v, want one after which the relay retries", version, why)
		}
		if !strings.Contains(why.Remedy, bug) || strings.Contains(why.Remedy, "upgrade to") != (bug != "") {
			t.Errorf("%d: the advice is %q", version, why.Remedy)
		}
	}
}
