package checkpoint

import (
	"errors"
	"math/rand/v2"
	"sync/atomic"
	"testing"

	"github.com/jackc/pglogrepl"
	"golang.org/x/sync/errgroup"

	"walrelay/outbox"
)

// A source, a goroutine that acknowledges in random order and a settler run concurrently. The
// confirmable LSN must never pass an unacknowledged or unsettled row, and must reach the last
// commit.
func TestNoEarlyAckUnderRace(t *testing.T) {
	for _, settles := range []bool{true, false} {
		const rows, window = 50_000, 256
		tracker := NewTracker(Options{Rows: window, Settles: settles})
		r := &race{
			t: t, tracker: tracker, settles: settles, acks: make(chan uint64, window),
			ends: make([]pglogrepl.LSN, rows+1), finished: make([]atomic.Bool, rows+1), oldest: 1,
		}

		work := tracker.NewWaiter()
		var g errgroup.Group
		g.Go(func() error { return r.source(rows, tracker.NewWaiter()) })
		g.Go(r.acknowledge)
		if settles {
			g.Go(func() error { return r.settle(rows, work) })
		}
		if err := g.Wait(); err != nil {
			t.Fatal(err)
		}
		if got, want := tracker.Confirmable(), r.ends[rows]; got != want {
			t.Errorf("progress: final confirmable %s, want %s", got, want)
		}
		if s := tracker.Stats(); s.InFlightRows != 0 || s.InFlightBytes != 0 || s.Unsettled != 0 || tracker.openTransactions() != 0 {
			t.Errorf("left over: %+v", s)
		}
	}
}

type race struct {
	t        *testing.T
	tracker  *Tracker
	settles  bool
	acks     chan uint64
	ends     []pglogrepl.LSN // transaction end by token; owned by the source while it runs
	finished []atomic.Bool   // by token; set just before the row's last tracker call
	oldest   int             // first token that is not finished

	confirmable pglogrepl.LSN
}

func (r *race) source(rows int, room *Waiter) error {
	defer close(r.acks)
	lsn := pglogrepl.LSN(0)
	first := 1
	random := rand.New(rand.NewPCG(1, 2))
	for token := 1; token <= rows; {
		lsn += 10
		if err := r.tracker.Open(uint32(lsn), lsn); err != nil {
			return err
		}

		for n := random.IntN(8); n > 0 && token <= rows; n-- {
			for r.full() {
				room.Arm()
				if r.full() {
					<-room.C
				}
			}
			r.tracker.Skip(random.IntN(2))
			r.acks <- r.tracker.Add(Row{RowID: int64(token)}, token%1000)
			token++
		}

		if err := r.tracker.Close(lsn + 5); err != nil {
			return err
		}
		for ; first < token; first++ {
			r.ends[first] = lsn + 5
		}
		r.check(token)
	}
	return nil
}

func (r *race) full() bool {
	rows, _ := r.tracker.Available()
	return rows == 0
}

// check verifies that the confirmable LSN has passed no unfinished row. It reads the LSN first: a
// row that is unfinished afterwards was also unfinished then. It runs on the source's goroutine.
func (r *race) check(received int) {
	confirmable := r.tracker.Confirmable()
	if confirmable < r.confirmable {
		r.t.Errorf("confirmable went back from %s to %s", r.confirmable, confirmable)
	}

	r.confirmable = confirmable
	from, _ := r.tracker.PublishedRows(outbox.Position{})
	if position, _ := r.tracker.SettledPosition(); position.Before(from) {
		r.t.Errorf("the list starts at %v, after the settled position %v", from, position)
	}

	for r.oldest < received && r.finished[r.oldest].Load() {
		r.oldest++
	}
	if r.oldest < received && confirmable >= r.ends[r.oldest] {
		r.t.Errorf("no early ack: %s is confirmable, row %d ends at %s", confirmable, r.oldest, r.ends[r.oldest])
	}
}

func (r *race) acknowledge() error {
	random := rand.New(rand.NewPCG(3, 4))
	var waiting []uint64
	ack := func() error {
		i := random.IntN(len(waiting))
		token := waiting[i]
		waiting[i] = waiting[len(waiting)-1]
		waiting = waiting[:len(waiting)-1]
		if !r.settles {
			r.finished[token].Store(true)
		}
		if err := r.tracker.Done(token); err != nil {
			return err
		}
		if err := r.tracker.Done(token); !errors.Is(err, ErrToken) {
			r.t.Errorf("a second ack of %d was accepted: %v", token, err)
		}
		return nil
	}

	for {
		token := uint64(0)
		more := true
		if len(waiting) < 32 {
			select {
			case token, more = <-r.acks:
			default:
				if len(waiting) == 0 {
					token, more = <-r.acks
				}
			}
		}
		if token != 0 {
			waiting = append(waiting, token)
		}
		if !more && len(waiting) == 0 {
			return nil
		}
		if len(waiting) > 0 && (token == 0 || random.IntN(2) == 0) {
			if err := ack(); err != nil {
				return err
			}
		}
	}
}

func (r *race) settle(rows int, work *Waiter) error {
	var batch []Pending
	for settled := 0; settled < rows; {
		work.Arm()
		batch = r.tracker.Pending(batch[:0], 50)
		if len(batch) == 0 {
			<-work.C
			continue
		}

		for i := len(batch) - 1; i >= 0; i-- {
			if batch[i].Row.RowID != int64(batch[i].Token) {
				r.t.Errorf("token %d has row %d", batch[i].Token, batch[i].Row.RowID)
			}
			r.finished[batch[i].Token].Store(true)
			if err := r.tracker.Settled(batch[i].Token); err != nil {
				return err
			}
		}
		settled += len(batch)
	}
	return nil
}
