package doctor

import (
	"context"
	"slices"
	"strings"
	"time"

	"walrelay/internal/timing"
	"walrelay/polling"
	"walrelay/relay"
	"walrelay/replication"
)

const (
	recentError       = 30 * time.Second // exceeds the relay's longest backoff
	errorRecheckDelay = 6 * time.Second  // a pipeline counts as failed for 5 s after its restart
)

// Running is a relay of the process on HTTP_ADDR.
type Running struct {
	relay.Status
	Pipeline string
	Database string // empty for an embedded relay

	stoppedBy string // the error that currently stops it
}

// observe returns the relays that fetch reports. A relay keeps its last error after it has recovered, and one that fails
// repeatedly is ready between its failures. After a recent error, a second status tells the two apart.
func observe(ctx context.Context, fetch func() []Running) []Running {
	relays := fetch()
	earlier := make(map[[2]string]*relay.Status)
	if slices.ContainsFunc(relays, func(r Running) bool { return hasRecentError(r.Status) || r.Phase == "failed" }) {
		for _, r := range relays {
			earlier[r.key()] = &r.Status
		}
		if timing.Sleep(ctx, errorRecheckDelay) != nil {
			return nil
		}
		relays = fetch()
	}

	for i, r := range relays {
		relays[i].stoppedBy = stoppingError(earlier[r.key()], r.Status)
	}
	return relays
}

func (r Running) key() [2]string { return [2]string{r.Pipeline, r.Shard} }

func hasRecentError(s relay.Status) bool {
	return s.Last != nil && s.Clock().Sub(s.Last.At) < recentError
}

// stoppingError returns the error that currently stops a relay, or "". before is its status of a moment ago, or nil.
func stoppingError(before *relay.Status, now relay.Status) string {
	switch {
	case now.Phase == "paused", now.Phase == string(replication.PhaseStandby):
		return ""
	case !now.Ready && now.Last != nil && strings.Contains(now.Reason, now.Last.Text):
		return now.Last.Text // the reason also has a duration, which would keep the findings of many tables apart
	case !now.Ready && (now.Phase == string(replication.PhaseStreaming) || now.Phase == string(polling.PhasePolling)):
		return now.Reason // in other phases, a relay is also unready while it starts
	case before == nil || !hasRecentError(*before) || now.Last == nil:
		return ""
	}

	failedAgain := now.Last.At.After(before.Last.At) && !now.Since.Equal(before.Since)
	stillWaiting := before.InFlight > 0 && now.InFlight > 0 && now.Published == before.Published
	if failedAgain || stillWaiting {
		return now.Last.Text
	}
	return ""
}
