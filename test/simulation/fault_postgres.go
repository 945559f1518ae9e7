package simulation

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"walrelay/test/pgfake"
	"walrelay/test/pgfake/memnet"
)

// CutPostgres breaks the connections to PostgreSQL once that many bytes more have passed.
type CutPostgres struct {
	Bytes    int64
	ToServer bool
}

func (a CutPostgres) String() string {
	to := "the relay"
	if a.ToServer {
		to = "PostgreSQL"
	}
	return fmt.Sprintf("connections to PostgreSQL break after %d more bytes to %s", a.Bytes, to)
}

func (a CutPostgres) do(w *world) { w.cut(w.postgresLinks(""), a.Bytes, a.ToServer) }

// StallPostgres makes the connections of one relay half open for a while.
type StallPostgres struct {
	Relay int
	For   time.Duration
}

func (a StallPostgres) String() string {
	return fmt.Sprintf("nothing passes between relay %d and PostgreSQL for %v", a.Relay, a.For)
}

func (a StallPostgres) do(w *world) {
	host := w.host(a.Relay)
	if host == "" {
		return
	}

	w.pg.Checker().Excuse(host)
	w.blockWrites(a.For)
	slot, _ := w.slotState()
	w.mu.Lock()
	w.stalls = append(w.stalls, stall{interval: lasting(a.For), host: host, after: slot.ConfirmedFlushLSN})
	w.mu.Unlock()

	links := w.postgresLinks(host)
	for _, l := range links {
		l.Stall()
	}

	w.later(a.For, func() {
		for _, l := range links {
			l.Resume()
		}
		w.pg.Checker().Expect(host)
	})
}

// Terminate is pg_terminate_backend.
type Terminate struct{ Replication bool }

func (a Terminate) String() string {
	if a.Replication {
		return "pg_terminate_backend of the replication connections"
	}
	return "pg_terminate_backend of the SQL connections"
}

func (a Terminate) do(w *world) {
	w.pg.Terminate(func(c *pgfake.Conn) bool { return c.Replication() == a.Replication })
}

// Crash is kill -9 of PostgreSQL. Unflushed WAL is lost and slots revert to their persisted LSNs.
type Crash struct {
	Down, Recovery time.Duration
}

func (a Crash) String() string {
	return fmt.Sprintf("PostgreSQL crashes, is down for %v and recovers for %v", a.Down, a.Recovery)
}

func (a Crash) do(w *world) { w.outage(func() { w.pg.Crash() }, a.Down, a.Recovery) }

// Stop is a fast shutdown, which waits for the relay, followed by a start.
type Stop struct {
	Timeout, Down time.Duration
}

func (a Stop) String() string {
	return fmt.Sprintf("PostgreSQL is stopped (fast; killed after %v) and is down for %v", a.Timeout, a.Down)
}

func (a Stop) do(w *world) {
	w.outage(func() {
		ctx, cancel := context.WithTimeout(context.Background(), a.Timeout)
		defer cancel()
		_ = w.pg.Stop(ctx) // on timeout, the server crashes instead
	}, a.Down, 0)
}

// Restore restores an earlier base backup, keeping the system id and timeline.
type Restore struct {
	Age  time.Duration
	Down time.Duration
}

func (a Restore) String() string {
	return fmt.Sprintf("the data directory is restored from a backup that is at least %v old; down for %v", a.Age, a.Down)
}

func (a Restore) do(w *world) {
	w.outage(func() {
		if img := w.backupOf(a.Age); img != nil {
			w.rollBack(func() { w.pg.Restore(img) })
		}
	}, a.Down, 0)
}

// Promote fails over to a lagging standby on a new timeline.
type Promote struct {
	Txns int // number of latest transactions that the standby lacks
	Down time.Duration
	Bare bool // the standby has the last inserts but none of the relay's later writes

	NoSlots bool // the slots are not synchronized to the standby, which is PostgreSQL's default
}

func (a Promote) String() string {
	standby := "a standby with synchronized slots"
	if a.NoSlots {
		standby = "a standby without slots"
	}
	if a.Bare {
		return fmt.Sprintf("%s that has the last rows and not their marks is promoted; down for %v", standby, a.Down)
	}
	return fmt.Sprintf("%s that lacks the last %d transactions is promoted; down for %v", standby, a.Txns, a.Down)
}

func (a Promote) do(w *world) {
	w.outage(func() {
		txns := w.pg.Txns()
		at, _ := w.pg.LSN()
		if n := len(txns) - a.Txns; a.Txns > 0 && n >= 0 && n < len(txns) {
			at = txns[n].Final
		}

		for i := len(txns) - 1; a.Bare && i >= 0; i-- {
			if len(txns[i].Rows()) > 0 {
				at = txns[i].End
				break
			}
		}

		w.mu.Lock()
		w.promoted = true
		w.mu.Unlock()

		w.rollBack(func() {
			w.pg.Promote(at)
			if a.NoSlots {
				w.pg.LoseSlots()
			}
		})
	}, a.Down, 0)
}

// LockRows makes the application hold row locks on recent outbox rows.
type LockRows struct {
	Rows int
	For  time.Duration
}

func (a LockRows) String() string {
	return fmt.Sprintf("the application locks %d rows for %v", a.Rows, a.For)
}

func (a LockRows) do(w *world) {
	ids := w.someRows(a.Rows)
	for _, id := range ids {
		w.pg.LockRow(id)
	}
	w.later(a.For, func() {
		for _, id := range ids {
			w.pg.UnlockRow(id)
		}
	})
}

// LockTable is LOCK TABLE … ACCESS EXCLUSIVE.
type LockTable struct{ For time.Duration }

func (a LockTable) String() string {
	return fmt.Sprintf("the application locks the table for %v", a.For)
}

func (a LockTable) do(w *world) {
	w.blockWrites(a.For)
	w.pg.LockTable()
	w.later(a.For, w.pg.UnlockTable)
}

// LockState locks walrelay_state, as a backup tool or an open transaction might.
type LockState struct{ For time.Duration }

func (a LockState) String() string {
	return fmt.Sprintf("somebody locks walrelay_state for %v", a.For)
}

func (a LockState) do(w *world) {
	w.blockWrites(a.For)
	w.mu.Lock()
	w.stateLocks = append(w.stateLocks, lasting(a.For))
	w.mu.Unlock()
	w.pg.LockState()
	w.later(a.For, w.pg.UnlockState)
}

// LongTransaction keeps a transaction on other tables open.
type LongTransaction struct{ For time.Duration }

func (a LongTransaction) String() string {
	return fmt.Sprintf("a transaction on other tables stays open for %v", a.For)
}

func (a LongTransaction) do(w *world) {
	tx := w.pg.Begin()
	tx.Write(100)
	w.later(a.For, func() { tx.Commit() })
}

// HoldSlot makes the slot look active for a while after its connection was ended (55006).
type HoldSlot struct{ For time.Duration }

func (a HoldSlot) String() string {
	return fmt.Sprintf("the replication connection is terminated and its slot stays active for %v", a.For)
}

func (a HoldSlot) do(w *world) {
	Terminate{Replication: true}.do(w)
	w.later(time.Millisecond, func() { w.pg.HoldSlot(w.firstSlot(), a.For) })
	w.later(a.For, func() {})
}

// FailStream makes every stream fail with a server error. After three failures at one LSN the relay
// exits, and the operator restarts it.
type FailStream struct{ For time.Duration }

func (a FailStream) String() string {
	return fmt.Sprintf("every stream ends with XX000 for %v", a.For)
}

func (a FailStream) do(w *world) {
	w.excuse(exitMode, a.For+time.Minute)
	w.pg.FailStream(&pgfake.Error{Code: "XX000", Message: "invalid memory alloc request size 1073741824"})
	w.later(a.For, func() { w.pg.FailStream(nil) })
}

// BusyWalsender delays the stream, as a large transaction on other tables does.
type BusyWalsender pgfake.Busy

func (a BusyWalsender) String() string {
	how := "sends nothing"
	if a.Pace > 0 {
		how = fmt.Sprintf("takes %v for each record", a.Pace)
	}
	return fmt.Sprintf("for %v, the walsender is busy: after %d rows it %s", a.For, a.Rows, how)
}

func (a BusyWalsender) do(w *world) {
	w.pg.DelayWalsenders(pgfake.Busy(a))
	w.later(a.For, func() {})
}

// AddColumn is ALTER TABLE under load.
type AddColumn struct{ Name string }

func (a AddColumn) String() string { return fmt.Sprintf("ALTER TABLE ADD COLUMN %s", a.Name) }

func (a AddColumn) do(w *world) { w.pg.AddColumn(a.Name, 25) }

// cut breaks each link after that many more bytes in the given direction.
func (w *world) cut(links []*memnet.Link, bytes int64, toServer bool) {
	d := memnet.ToClient
	if toServer {
		d = memnet.ToServer
	}
	for _, l := range links {
		l.CutAfter(d, bytes)
	}
}

// someRows returns ids of recently committed rows.
func (w *world) someRows(n int) []int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.recent) == 0 {
		return nil
	}

	rng := rand.New(rand.NewPCG(w.plan.Seed, uint64(len(w.recent))))
	var ids []int64
	for range n {
		ids = append(ids, w.recent[rng.IntN(len(w.recent))])
	}
	return ids
}
