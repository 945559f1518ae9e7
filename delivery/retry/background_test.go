package retry

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/delivery"
	"walrelay/delivery/batch"
	"walrelay/postgres/table"
)

// However late the next session starts, it publishes the remainder itself.
func TestRemainderIsNotRetriedInTheBackground(t *testing.T) {
	rt := newRetrier(t.Output(), true)
	rt.deps.DeadLetters.Diversion.Begin(true)
	rt.remainder = true
	if _, err := delivery.NewMemory(rt.deps).Admit(t.Context(), nil, table.Info{}); err != nil {
		t.Fatal(err)
	}

	starts := func() bool {
		started, err := rt.startBackgroundRetry(t.Context(), nil, &backgroundRetry{retrier: rt}, []string{"t"}, rt.batches.MaxRows+1)
		if err != nil {
			t.Fatal(err)
		}
		return started
	}

	if starts() {
		t.Error("the remainder has started another background retry")
	}
	if !starts() {
		t.Error("the next background retry is affected too")
	}
}

func TestBackgroundRetryLogsOnlyAFewTopics(t *testing.T) {
	var log strings.Builder
	rt := newRetrier(&log, true)
	rt.deps.DeadLetters.Diversion.Begin(true)
	var topics []string
	for i := range 5000 {
		topics = append(topics, "t"+strconv.Itoa(i))
	}

	if _, err := rt.startBackgroundRetry(t.Context(), nil, &backgroundRetry{retrier: rt}, topics, len(topics)); err != nil {
		t.Fatal(err)
	}

	if want := `topics="[t0 t1 t2 t3 t4 t5 t6 t7 t8 t9]" topic_count=5000`; !strings.Contains(log.String(), want) {
		t.Errorf("the log lacks %s: %.300s", want, log.String())
	}
	if diverted := len(rt.deps.DeadLetters.Diversion.Topics()); diverted != len(topics) {
		t.Errorf("%d topics are diverted, want %d", diverted, len(topics))
	}
}

func TestPostponedBackgroundRetryEndsAtItsLimit(t *testing.T) {
	rt := newRetrier(t.Output(), true)
	for waited, want := range map[time.Duration]delivery.RetryStatus{0: delivery.RetryWaiting, pendingLimit: delivery.RetryFinished} {
		r := backgroundRetry{retrier: rt, waitingSince: time.Now().Add(-waited)}
		if status := r.postpone(); status != want {
			t.Errorf("after %v, the status is %v, want %v", waited, status, want)
		}
	}
}

func TestWhenABackgroundRetryStarts(t *testing.T) {
	for name, c := range map[string]struct {
		canDivert, replays bool
		rows               int
		want               bool
	}{
		"more than one batch":        {canDivert: true, rows: 11, want: true},
		"one dead letter":            {canDivert: true, rows: 1},
		"topics cannot be diverted":  {rows: 11},
		"stream replays polled rows": {canDivert: true, replays: true, rows: 11},
	} {
		rt := newRetrier(t.Output(), true)
		diversion := &rt.deps.DeadLetters.Diversion
		diversion.Begin(c.canDivert)
		from := batch.Lender{Session: delivery.Session{Replays: c.replays}}

		started, err := rt.startBackgroundRetry(t.Context(), nil, &backgroundRetry{retrier: rt, lender: from}, []string{"t"}, c.rows)
		if err != nil {
			t.Fatal(err)
		}
		if diverted := len(diversion.Topics()) > 0; started != c.want || diverted != c.want {
			t.Errorf("%s: started is %t and diverted is %t, want %t", name, started, diverted, c.want)
		}
	}
}

// Only a few dead letters may delay the other topics for lack of a connection.
func TestBackgroundRetryWithoutAConnection(t *testing.T) {
	refused := errors.New("too many connections")
	host := delivery.RetryHost{Connect: func(context.Context) (*pgx.Conn, error) { return nil, refused }}

	rt := newRetrier(t.Output(), true)
	many := &backgroundRetry{retrier: rt}
	if _, err := many.Step(t.Context(), t.Context(), host); !errors.Is(err, refused) || rt.remainder {
		t.Errorf("many rows: the error is %v and remainder is %t, want the refusal and false", err, rt.remainder)
	}

	few := &backgroundRetry{retrier: rt, fewRows: true}
	if status, err := few.Step(t.Context(), t.Context(), host); err != nil || status != delivery.RetryFinished || !rt.remainder {
		t.Errorf("few rows: got %v, %v and remainder %t, want them left to the next session", status, err, rt.remainder)
	}
}
