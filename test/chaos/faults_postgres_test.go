package chaos

import (
	"context"
	"math/rand/v2"
	"time"

	"walrelay/internal/localdev"
	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

const (
	walsender = "backend_type = 'walsender'"
	sqlClient = "backend_type = 'client backend' AND application_name = 'walrelay'"

	// stopLimit bounds a fast shutdown. PostgreSQL waits for walsenders, and the relay waits up to
	// five seconds for Kafka before it disconnects.
	stopLimit = 20 * time.Second
)

func postgresFaults() []fault {
	all := []fault{
		{"walsender terminated", always, slot, func(w *world, _ *rand.Rand) {
			w.inject("walsender terminated", "")
			w.terminateBackends(walsender)
		}},
		{"walsender stalled", always, slot, stallWalsender},
		{"SQL backend terminated", short, anyMode, func(w *world, _ *rand.Rand) {
			w.inject("SQL backend terminated", "")
			w.terminateBackends(sqlClient)
		}},
		{"PostgreSQL fast restart", always, anyMode, func(w *world, r *rand.Rand) { w.restartPostgres(r, localdev.Fast) }},
		{"PostgreSQL immediate restart", short, anyMode, func(w *world, r *rand.Rand) { w.restartPostgres(r, localdev.Immediate) }},
		{"outbox locked", short, anyMode, func(w *world, r *rand.Rand) {
			mode := []string{"ACCESS EXCLUSIVE", "EXCLUSIVE", "SHARE"}[r.IntN(3)]
			d := w.between(r, 5*time.Second, 25*time.Second)
			w.inject("outbox locked", "%s for %v", mode, d.Round(time.Millisecond))
			w.holdOpen(r, d, "LOCK TABLE outbox IN "+mode+" MODE")
		}},
		{"rows locked", short, anyMode, func(w *world, r *rand.Rand) {
			d := w.between(r, 5*time.Second, 15*time.Second)
			w.inject("rows locked", "the newest 100 for %v", d.Round(time.Millisecond))
			w.holdOpen(r, d, "SELECT id FROM outbox ORDER BY id DESC LIMIT 100 FOR UPDATE")
		}},
		{"long transaction", short, anyMode, longTransaction},
		{"services cut off", short, anyMode, func(w *world, r *rand.Rand) {
			n := 5 + r.IntN(20)
			w.inject("services cut off", "%d times: answers to COMMIT are lost", n)
			for range n {
				w.services.Cut()
				w.wait(time.Duration(20+r.IntN(200)) * time.Millisecond)
			}
		}},
	}
	return append(all, networkFaults("PostgreSQL", func(w *world) *harness.Proxy { return w.pg })...)
}

// terminateBackends terminates the backends that match a pg_stat_activity condition.
func (w *world) terminateBackends(which string) {
	w.f.DB.Exec(w.t, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = current_database() AND "+which)
}

// stallWalsender makes the stream late.
func stallWalsender(w *world, r *rand.Rand) {
	d := w.between(r, 5*time.Second, 20*time.Second)
	w.inject("walsender stalled", "for %v", d.Round(time.Millisecond))
	resume := w.f.DB.StallWalsenders(w.t)
	defer resume()
	w.sustain(r, d)
}

func (w *world) restartPostgres(r *rand.Rand, mode localdev.Mode) {
	d := w.between(r, 0, 8*time.Second)
	w.inject("PostgreSQL "+mode.String()+" restart", "down for %v", d.Round(time.Millisecond))
	w.ledger.restarting()
	server := w.f.DB.Server.Control()
	began := time.Now()
	if err := server.Stop(fixture.Within(w.t, fixture.Limit), mode); err != nil {
		w.violated(harmless, "the server does not stop: %v", err)
		if err := server.Kill(); err != nil {
			w.t.Fatal(err)
		}
	} else if took := time.Since(began); took > stopLimit {
		w.violated(harmless, "the server took %v for a %s shutdown", took, mode)
	}

	w.sustain(r, d)
	if err := server.Start(w.t.Context()); err != nil {
		w.t.Fatal(err)
	}
}

// holdOpen runs the statement in a transaction that stays open for d.
func (w *world) holdOpen(r *rand.Rand, d time.Duration, statement string) {
	ctx, cancel := context.WithTimeout(w.t.Context(), d+fixture.Limit)
	defer cancel()
	tx, err := w.f.DB.Connect(w.t).Begin(ctx)
	if err != nil {
		w.t.Fatal(err)
	}
	if _, err := tx.Exec(ctx, statement); err != nil {
		w.t.Fatal(err)
	}

	w.sustain(r, d)
	if err := tx.Rollback(ctx); err != nil {
		w.t.Fatal(err)
	}
}

// longTransaction inserts rows and commits them long after rows with higher ids.
func longTransaction(w *world, r *rand.Rand) {
	d := w.between(r, 5*time.Second, 20*time.Second)
	w.inject("long transaction", "of %v", d.Round(time.Millisecond))
	events := make([]oracle.Event, 1+r.IntN(300))
	for i := range events {
		events[i] = w.event(r, "slow", int(time.Since(w.began).Milliseconds())*1000+i)
	}

	ready := make(chan struct{})
	ended := make(chan error, 1)
	w.group.Go(func() error {
		ctx, cancel := context.WithTimeout(w.ctx, d+commitLimit)
		defer cancel()
		ended <- w.slow.CommitWhen(ctx, ready, events...)
		return nil
	})

	w.sustain(r, d)
	close(ready)
	if err := <-ended; err != nil {
		w.t.Fatal(err)
	}
}

// networkFaults returns the faults of the connection between the relay and a server.
func networkFaults(what string, line func(*world) *harness.Proxy) []fault {
	return []fault{
		{what + ": latency", short, anyMode, func(w *world, r *rand.Rand) {
			delay := time.Duration(10+r.IntN(90)) * time.Millisecond
			d := w.between(r, 5*time.Second, 15*time.Second)
			w.inject(what+": latency", "%v for %v", delay, d.Round(time.Millisecond))
			line(w).Delay(delay)
			w.sustain(r, d)
			line(w).Delay(0)
		}},
		{what + ": bandwidth", short, anyMode, func(w *world, r *rand.Rand) {
			rate := 400_000 + r.IntN(600_000)
			d := w.between(r, 5*time.Second, 15*time.Second)
			w.inject(what+": bandwidth", "%d bytes/s for %v", rate, d.Round(time.Millisecond))
			line(w).Rate(rate)
			w.sustain(r, d)
			line(w).Rate(0)
		}},
		{what + ": half-open", short, anyMode, func(w *world, r *rand.Rand) {
			d := w.between(r, 5*time.Second, 30*time.Second)
			cut := r.IntN(2) == 0
			w.inject(what+": half-open", "for %v, then cut: %v", d.Round(time.Millisecond), cut)
			line(w).Pause()
			w.sustain(r, d)
			if cut {
				line(w).Cut()
			}
			line(w).Resume()
		}},
		{what + ": reset", short, anyMode, func(w *world, r *rand.Rand) {
			d := w.between(r, 0, 10*time.Second)
			w.inject(what+": reset", "connections refused for %v", d.Round(time.Millisecond))
			line(w).Refuse()
			line(w).Cut()
			w.sustain(r, d)
			line(w).Resume()
		}},
	}
}
