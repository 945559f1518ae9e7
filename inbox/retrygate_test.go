package inbox

import (
	"database/sql"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5"
)

func TestRetryGate(t *testing.T) {
	for name, c := range map[string]struct {
		takes, wantWait time.Duration
		fails, wantTurn bool
	}{
		"a quick success": {takes: 10 * time.Millisecond, wantWait: 10 * time.Millisecond, wantTurn: true},
		"a quick failure": {takes: 10 * time.Millisecond, fails: true, wantWait: 10 * time.Millisecond},
		"a slow retry":    {takes: time.Second, wantWait: maxTurnWait},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newRetryGate()
				if !g.enter() {
					t.Fatal("a new gate is closed")
				}

				time.AfterFunc(c.takes, func() {
					if c.fails {
						g.closeFor(retryPause)
					}
					g.leave()
				})

				began := time.Now()
				if turn := g.enter(); turn != c.wantTurn || time.Since(began) != c.wantWait {
					t.Fatalf("the second partition got %t after %s, want %t after %s", turn, time.Since(began), c.wantTurn, c.wantWait)
				}
				if c.wantTurn {
					return
				}

				if g.enter() || time.Since(began) != c.wantWait {
					t.Error("the next event has waited or retried during the pause")
				}
				time.Sleep(slowRetryFactor * maxTurnWait)
				if !g.enter() {
					t.Error("the gate has stayed closed")
				}
			})
		})
	}
}

func TestWhichConsumersMayRetry(t *testing.T) {
	allowed := func(s *session[*sql.Tx]) bool { return s.inbox.consumerLimit.allowsRetry(s.transactions) }
	poolSize := 2
	in, err := build[*sql.Tx](Config{Consumer: "billing"}, func() int { return poolSize })
	if err != nil {
		t.Fatal(err)
	}

	in.consumerLimit.consumers.Store(2)
	early, _ := newSession(t.Context(), &Consumer[*sql.Tx]{Inbox: in})
	poolSize = 10
	late, _ := newSession(t.Context(), &Consumer[*sql.Tx]{Inbox: in})
	if allowed(early) || !allowed(late) {
		t.Errorf("retries are allowed: %t with a pool of 2, %t with one of 10", allowed(early), allowed(late))
	}
	if early.inbox.retryGate != late.inbox.retryGate {
		t.Error("the consumers of one inbox do not take turns")
	}
}

func TestSingleConnectionIsAPoolOfOne(t *testing.T) {
	in, err := New(new(pgx.Conn), Config{Consumer: "billing"})
	if err != nil {
		t.Fatal(err)
	}
	if _, transactions := in.consumerLimit.current(); transactions != 1 {
		t.Errorf("the limit is %d transactions", transactions)
	}
}
