package audit

import (
	"io"
	"log/slog"
	"testing"
	"time"

	"walrelay/cmd/walrelay/internal/audit"
	"walrelay/cmd/walrelay/internal/progress"
	"walrelay/test/integration/fixture"
)

// auditLastHour audits the last hour with the relay's settings, and fails the test if an event is missing,
// mismatched or out of order. Unlike Verify, it does not know what the test wrote.
func auditLastHour(t testing.TB, f *fixture.Fixture) *audit.Report {
	t.Helper()
	cfg := f.Config(t)
	r, err := audit.Run(fixture.Within(t, 2*fixture.Limit), audit.Options{
		Settings: cfg.Setup(), Kafka: cfg.Kafka,
		Since: time.Now().Add(-time.Hour), Until: time.Now(), Examples: 5, Log: slog.New(slog.DiscardHandler), Line: progress.NewLine(io.Discard, false),
	})
	if err != nil {
		t.Fatalf("audit: %v", err)
	}
	if r.Missing > 0 {
		t.Errorf("audit: %d published events are not on Kafka: %+v", r.Missing, r.Examples.Missing)
	}
	if r.Mismatched > 0 {
		t.Errorf("audit: %d records differ from their rows: %+v", r.Mismatched, r.Examples.Mismatched)
	}
	if r.OutOfOrder > 0 {
		t.Errorf("audit: %d events arrived after a later one of their key: %+v", r.OutOfOrder, r.Examples.OutOfOrder)
	}
	return r
}
