package replay

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgtype"
	"github.com/twmb/franz-go/pkg/kfake"

	"walrelay/cmd/walrelay/internal/progress"
	"walrelay/cmd/walrelay/internal/reader"
	"walrelay/config"
	"walrelay/decoder"
	"walrelay/outbox"
	"walrelay/postgres/table"
)

// The rate is independent of timer jitter, and an outage is not followed by a burst.
func TestRateLimit(t *testing.T) {
	const late = 3 * time.Millisecond // timer jitter
	for _, perSecond := range []int{100, 20_000} {
		p := newLimiter(perSecond)
		now := time.Unix(1000, 0)
		began := now

		for range 5 * perSecond {
			if d := p.ReserveN(now, 1).DelayFrom(now); d > 0 {
				now = now.Add(d + late)
			}
		}

		if took := now.Sub(began); took < 4990*time.Millisecond || took > 5010*time.Millisecond {
			t.Errorf("%d events at %d a second took %v", 5*perSecond, perSecond, took)
		}

		now = now.Add(time.Minute)
		at := now
		for range perSecond / 10 {
			now = now.Add(p.ReserveN(now, 1).DelayFrom(now))
		}
		if took := now.Sub(at).Round(time.Microsecond); took != 90*time.Millisecond {
			t.Errorf("%d events after an outage took %v, want 90ms", perSecond/10, took)
		}
	}

	free := newLimiter(0)
	for range 2 {
		if free.Reserve().Delay() != 0 {
			t.Error("an unlimited replay was throttled")
		}
	}
}

// A replay resumes at the first row that is neither acknowledged nor skipped.
func TestResumePosition(t *testing.T) {
	const acked, skipped, missing = 'a', 'r', '.'
	for _, c := range []struct {
		rows                   string // the outcome of the rows with ids 10, 20, 30, …
		produced               int
		after                  int64
		rest                   string // --from-id of the resume command
		published, unconfirmed int
	}{
		{"aaaa", 4, 40, "next", 4, 0},
		{"aara", 4, 40, "next", 3, 0},
		{"aa.a", 4, 29, "row 30", 2, 2},
		{"ra..", 2, 29, "row 30", 1, 0},
		{"....", 3, 9, "row 10", 0, 3},
	} {
		p := newPage()
		for i := range c.rows {
			position := int64(10 * (i + 1))
			p.add(position, fmt.Sprint("row ", position), [][]byte{nil, []byte("x")}, false)
		}

		p.next = "next"
		for i, how := range c.rows {
			switch how {
			case acked:
				p.inFlight.Add(1)
				p.Acked(uint64(i), nil)
			case skipped:
				p.skip(i, errTooLarge)
			case missing:
			}
		}

		p.produced = c.produced
		r := &Replay{after: 9}
		r.account(p)
		if r.after != c.after || r.result.Remaining.From != c.rest || r.result.Published != int64(c.published) || r.result.Unconfirmed != c.unconfirmed {
			t.Errorf("%s: resumes after %d, from %q, with %d published and %d unconfirmed, want %d, %q, %d, %d",
				c.rows, r.after, r.result.Remaining.From, r.result.Published, r.result.Unconfirmed, c.after, c.rest, c.published, c.unconfirmed)
		}
	}
}

// Filters are joined by AND, values are escaped, and a timestamp column uses the writers' time
// zone.
func TestConditions(t *testing.T) {
	columns := outbox.Columns{EventID: "event_id", AggregateType: "aggregate_type", AggregateID: "Key", EventType: "event_type", CreatedAt: "created_at"}
	f := Filter{Match: reader.Match{AggregateID: "x' or true --", EventType: "Placed"}, Since: time.Date(2026, 1, 31, 8, 0, 0, 0, time.UTC)}
	for typ, since := range map[uint32]string{
		pgtype.TimestamptzOID: `'2026-01-31T08:00:00Z'::timestamptz`,
		pgtype.TimestampOID:   `('2026-01-31T08:00:00Z'::timestamptz at time zone 'Europe/Berlin')`,
	} {
		berlin, err := time.LoadLocation("Europe/Berlin")
		if err != nil {
			t.Fatal(err)
		}

		r := &reader.Reader{Outbox: &table.Outbox{Columns: columns}, Time: "created_at", Server: table.Info{
			Columns: []decoder.Column{{Name: "Key"}, {Name: "event_type"}, {Name: "created_at", TypeOID: typ}}, Definition: table.Definition{Zone: berlin}}}
		selective, others, err := f.conditions(t.Context(), r)
		want := `t."Key"::text = 'x'' or true --' and t."event_type"::text = 'Placed' and t."created_at" >= ` + since
		if err != nil || selective != "" || others != want {
			t.Errorf("%v, %q\n%s\nwant\n%s", err, selective, others, want)
		}
	}
}

// Log output erases the progress line only on a terminal.
func TestLine(t *testing.T) {
	for terminal, want := range map[bool]string{true: "half|CLEAR|oops\nall|CLEAR|", false: "oops\nall\n"} {
		var out bytes.Buffer
		l := progress.NewLine(&out, terminal)
		l.Set("half", false)
		if _, err := l.Write([]byte("oops\n")); err != nil {
			t.Fatal(err)
		}

		l.Set("all", true)
		l.Clear()
		l.Clear()
		if got := strings.ReplaceAll(out.String(), "\r\x1b[K", "|CLEAR|"); got != want {
			t.Errorf("terminal %v: %q, want %q", terminal, got, want)
		}
	}
}

func TestRowErrors(t *testing.T) {
	if !isRowError(errTooLarge) || isRowError(errors.New("read table: connection reset")) {
		t.Error("row errors and connection errors are misclassified")
	}
}

// Without integer row ids, the rows to replay are listed by an SQL cursor. An interrupt before that
// cursor opens must not be mistaken for a completed replay.
func TestInterruptBeforeTheCursorOpensIsAnError(t *testing.T) {
	broker, err := kfake.NewCluster(kfake.NumBrokers(1))
	if err != nil {
		t.Fatal(err)
	}
	defer broker.Close()

	cfg, _, err := config.Load([]string{"DATABASE_URL=postgres:///shop?host=" + t.TempDir(), "KAFKA_BROKERS=" + broker.ListenAddrs()[0]})
	if err != nil {
		t.Fatal(err)
	}

	r, err := newReplay(Options{Settings: cfg.Setup(), Kafka: cfg.Kafka,
		Log: slog.New(slog.DiscardHandler), Line: progress.NewLine(io.Discard, false), Filter: Filter{Rows: Rows{From: "a"}}})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if result, err := r.Run(ctx, &Survey{Published: 3}); err == nil || result.Remaining.From != "a" {
		t.Errorf("result %+v, error %v; want an error and the original range", result, err)
	}
}
