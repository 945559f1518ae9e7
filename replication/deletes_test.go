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
	"walrelay/postgres/walsender"
	"walrelay/replication/slotlifecycle"
)

// markingScope returns the scope of a session with the default settings, whose relay may have seen the application delete a row.
func markingScope(deletes bool) (*scope, *checkpoint.Tracker) {
	names := slot.NewNames("walrelay", "walrelay")
	src := &Source{outbox: table.Outbox{AfterPublish: checkpoint.Mark, Names: names}}
	deps := &delivery.Deps{Outbox: &src.outbox, Guarantee: delivery.AtLeastOnce{}, Log: slog.New(slog.DiscardHandler)}
	src.lifecycle = slotlifecycle.New(slotlifecycle.Options{Deps: deps, Latest: new(delivery.LatestAdmission), Names: names, Registry: prometheus.NewRegistry()})
	src.lifecycle.ObserveDeletes(deletes)
	x := &scope{source: src, outbox: &src.outbox, deps: deps, admission: delivery.Session{Admission: delivery.Admission{HasState: true}}}
	return x, checkpoint.NewTracker(checkpoint.Options{Rows: 8, Settles: true})
}

func TestUndecodableRowNeedsAnOperatorIfRowsAreDeleted(t *testing.T) {
	for _, deletes := range []bool{false, true} {
		scope, tracker := markingScope(deletes)
		err := (&session{scope: scope, tracker: tracker, assembler: new(walsender.Assembler)}).streamError(&pgconn.PgError{Code: "22021"})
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
		scope, tracker := markingScope(true)
		scope.outbox.AfterPublish = c.after
		scope.admission.Admission = delivery.Admission{HasState: c.hasState, WhyNoState: "run walrelay migrate up"}
		err := (&session{scope: scope, tracker: tracker, assembler: new(walsender.Assembler)}).streamError(&pgconn.PgError{Code: "22P05"})
		if text := err.Error(); !strings.Contains(text, c.want) || strings.Contains(text, "replay") || strings.Contains(text, "slot advance") != c.hasState {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// After a fallback to polling, a deleted row is published again unless it was confirmed.
func TestConfirmationIsPromptIfRowsAreDeleted(t *testing.T) {
	for _, deletes := range []bool{false, true} {
		scope, tracker := markingScope(deletes)
		x := &settling{scope: scope, tracker: tracker}
		_, x.progress.covered = tracker.SettledPosition()
		if lazily := x.confirmsLazily(); lazily == deletes {
			t.Errorf("with deletes=%v, confirmsLazily = %v", deletes, lazily)
		}
	}
}
