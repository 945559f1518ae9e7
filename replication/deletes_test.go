package replication

import (
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/prometheus/client_golang/prometheus"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/table"
	"walrelay/replication/slotlifecycle"
)

// markingEnv returns the environment of a session with the default settings, whose relay may have seen the application delete a row.
func markingEnv(deletes bool) (*env, *slotlifecycle.Controller) {
	names := slot.NewNames("walrelay", "walrelay")
	marked := &table.Outbox{AfterPublish: checkpoint.Mark, Names: names}
	deps := &delivery.Deps{Outbox: marked, Guarantee: delivery.AtLeastOnce{}, Log: slog.New(slog.DiscardHandler)}
	lifecycle := slotlifecycle.New(slotlifecycle.Options{Deps: deps, Latest: new(delivery.LatestAdmission), Names: names, Registry: prometheus.NewRegistry()})
	lifecycle.Deletes.Observe(deletes)
	return &env{outbox: deps.Outbox, deps: deps, admission: delivery.Session{Admission: delivery.Admission{HasState: true}}}, lifecycle
}

func TestUndecodableRowNeedsAnOperatorIfRowsAreDeleted(t *testing.T) {
	for _, deletes := range []bool{false, true} {
		e, lifecycle := markingEnv(deletes)
		err := classifyStreamError(e, lifecycle, &pgconn.PgError{Code: "22021"}, 0)
		if errors.As(err, new(*postgres.ModeError)) != deletes || errors.As(err, new(*slotlifecycle.Undecodable)) == deletes {
			t.Errorf("with deletes=%v: %T: %v", deletes, err, err)
		}
	}
}

func TestEncodingRemedyFollowsTheSettings(t *testing.T) {
	for name, c := range map[string]struct {
		after    checkpoint.AfterPublish
		hasState bool
		want     string
	}{
		"mark":     {checkpoint.Mark, true, "the next relay publishes the pending rows"},
		"delete":   {checkpoint.Delete, true, "the next relay publishes the pending rows"},
		"keep":     {checkpoint.Keep, true, "walrelay slot recover"},
		"no state": {checkpoint.Keep, false, "walrelay migrate up"},
	} {
		e, lifecycle := markingEnv(true)
		e.outbox.AfterPublish = c.after
		e.admission.Admission = delivery.Admission{HasState: c.hasState, WhyNoState: "run walrelay migrate up"}
		err := classifyStreamError(e, lifecycle, &pgconn.PgError{Code: "22P05"}, 0)
		if text := err.Error(); !strings.Contains(text, c.want) || strings.Contains(text, "replay") || strings.Contains(text, "slot advance") != c.hasState {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// After a fallback to polling, a deleted row is published again unless it was confirmed.
func TestConfirmationIsPromptIfRowsAreDeleted(t *testing.T) {
	for _, deletes := range []bool{false, true} {
		e, lifecycle := markingEnv(deletes)
		tracker := checkpoint.NewTracker(checkpoint.Options{Rows: 8, Settles: true})
		x := &ledger{env: e, lifecycle: lifecycle, tracker: tracker}
		_, x.progress.covered = tracker.SettledPosition()
		if lazily := x.confirmsLazily(); lazily == deletes {
			t.Errorf("with deletes=%v, confirmsLazily = %v", deletes, lazily)
		}
	}
}
