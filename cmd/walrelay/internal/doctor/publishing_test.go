package doctor

import (
	"testing"
	"time"

	"walrelay/relay"
	"walrelay/relay/monitor"
)

func TestStoppingError(t *testing.T) {
	now := time.Now()
	old := &monitor.Failure{Text: "disk full", At: now.Add(-time.Hour)}
	recent := &monitor.Failure{Text: "disk full", At: now.Add(-4 * time.Second)}
	latest := &monitor.Failure{Text: "disk full", At: now}
	streaming := func(last *monitor.Failure, since time.Time, inFlight int, published int64) *relay.Status {
		return &relay.Status{Ready: true, Phase: "streaming", Last: last, Since: since, InFlight: inFlight, Flow: monitor.Flow{Published: published}}
	}

	for name, c := range map[string]struct {
		before, now *relay.Status
		want        string
	}{
		"starting":                {now: &relay.Status{Phase: "connecting", Reason: "not streaming: connecting for 9s", Last: old}},
		"paused":                  {now: &relay.Status{Phase: "paused", Reason: "last session: disk full", Last: recent}},
		"unfit standby":           {now: &relay.Status{Phase: "standby", Reason: "disk full", Last: recent}},
		"between sessions":        {now: &relay.Status{Phase: "stopped", Reason: "not streaming; last session: disk full", Last: recent}, want: "disk full"},
		"failed pipeline":         {now: &relay.Status{Phase: "failed", Reason: "disk full", Last: old}, want: "disk full"},
		"no broker":               {now: &relay.Status{Phase: "polling", Reason: "kafka is unreachable"}, want: "kafka is unreachable"},
		"old error":               {before: streaming(old, old.At, 1, 5), now: streaming(old, old.At, 1, 5)},
		"recovered and idle":      {before: streaming(recent, recent.At, 0, 5), now: streaming(recent, recent.At, 0, 5)},
		"other topics flow":       {before: streaming(recent, old.At, 1, 5), now: streaming(latest, old.At, 1, 9)},
		"each session fails":      {before: streaming(recent, recent.At, 0, 5), now: streaming(latest, now, 0, 9), want: "disk full"},
		"nothing is acknowledged": {before: streaming(recent, old.At, 1, 5), now: streaming(recent, old.At, 2, 5), want: "disk full"},
	} {
		if got := stoppingError(c.before, *c.now); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
