package slotlifecycle

import (
	"errors"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"

	"walrelay/delivery"
	"walrelay/postgres/slot"
)

// Exactly one row of each table applies to each combination of facts.
func TestDecideGuard(t *testing.T) {
	var f guardInputs
	flags := map[string]*bool{
		"exists": &f.exists, "lost": &f.lost, "twoPhase": &f.twoPhase, "overLimit": &f.overLimit, "caughtUp": &f.caughtUp,
		"mayPoll": &f.mayPoll, "walOnly": &f.walOnly, "standbys": &f.standbys,
	}

	changes := map[string]guardDecision{
		"!exists !walOnly":                       {},
		"!exists walOnly":                        {recreate: true},
		"exists lost !mayPoll !walOnly":          {},
		"exists lost !mayPoll walOnly":           {recreate: true},
		"exists lost mayPoll !walOnly":           {drop: true},
		"exists lost mayPoll walOnly":            {drop: true, recreate: true},
		"exists !lost !mayPoll":                  {},
		"exists !lost mayPoll walOnly":           {},
		"exists !lost mayPoll !walOnly twoPhase": {drop: true},
		"exists !lost mayPoll !walOnly !twoPhase !standbys overLimit !caughtUp": {drop: true},
		"exists !lost mayPoll !walOnly !twoPhase standbys|!overLimit|caughtUp":  {},
	}

	retentions := map[string]retention{
		"!overLimit":         withinLimit,
		"overLimit caughtUp": warnOfWriter,
		"overLimit !caughtUp !mayPoll|walOnly|standbys":  warnOfLag,
		"overLimit !caughtUp mayPoll !walOnly !standbys": fallBack,
	}

	combinations(flags, func() {
		want := onlyMatch(t, flags, changes)
		want.retention = onlyMatch(t, flags, retentions)
		if got := decideGuard(f); got != want {
			t.Errorf("decideGuard(%+v) = %+v, want %+v", f, got, want)
		}
	})
}

func onlyMatch[T any](t *testing.T, flags map[string]*bool, rows map[string]T) T {
	t.Helper()
	matches := slices.DeleteFunc(slices.Collect(maps.Keys(rows)), func(when string) bool { return !condition(t, flags, when)() })
	if len(matches) != 1 {
		t.Fatalf("the rows %q apply, want exactly one", matches)
	}
	return rows[matches[0]]
}

func TestDeliberateRestartsAreGaps(t *testing.T) {
	for _, err := range []error{errPublicationGap, errSlotMoved, errSlotLost, &Undecodable{Err: io.EOF}} {
		if got, ok := errors.AsType[*delivery.RestartError](err); !ok || got.Reason != "wal_gap" {
			t.Errorf("%v: got %#v, want reason wal_gap", err, got)
		}
	}
}

func TestLagIsReportedOnceEachTimeTheLimitIsCrossed(t *testing.T) {
	ctl, log := newOffline()
	over := slot.Status{Slot: true, Restart: 1, ConfirmedFlush: 1, Current: 4 << 20}
	within := slot.Status{Slot: true, Restart: 1, ConfirmedFlush: 1, Current: 2}
	for _, status := range []slot.Status{over, over, within, over, over} {
		must(t, ctl.Guard.checkLimit(status))
	}
	if got := strings.Count(log.String(), "disk is at risk"); got != 2 {
		t.Errorf("%d warnings, want 2", got)
	}
}
