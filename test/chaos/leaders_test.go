package chaos

import (
	"regexp"
	"testing"
	"time"
)

// A standby can lead for a moment between two sessions of the leader, without sending anything. The records do not show
// that, so it is taken from the relays' logs.

// session is the start of a relay's stream or polling.
type session struct {
	at    time.Time
	relay int
}

var sessionLine = regexp.MustCompile(`"time":"([^"]+)","level":"INFO","msg":"(?:streaming|polling)"`)

// sessions returns those of all relays that spawn has started.
func (w *world) sessions() (all []session) {
	for i, relay := range w.spawned {
		for _, line := range sessionLine.FindAllStringSubmatch(relay.Log(), -1) {
			at, err := time.Parse(time.RFC3339Nano, line[1])
			if err != nil {
				w.t.Fatal(err)
			}
			all = append(all, session{at, i})
		}
	}
	return all
}

// tookTurns reports whether two relays have begun sessions between the copies of a duplicate.
func tookTurns(sessions []session, d duplicate) bool {
	relays := map[int]bool{}
	for _, s := range sessions {
		if s.at.After(d.previous.at) && s.at.Before(d.again.at) {
			relays[s.relay] = true
		}
	}
	return len(relays) > 1
}

// changedLeader reports whether another relay has led since the first copy.
func (d duplicate) changedLeader() bool {
	return d.again.producer != d.previous.producer || d.tookTurns
}

func TestTookTurns(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	d := duplicate{previous: record{at: at(10)}, again: record{at: at(20)}}
	if !tookTurns([]session{{at(12), 1}, {at(14), 0}}, d) {
		t.Error("a leader in between is not noticed")
	}
	if tookTurns([]session{{at(5), 1}, {at(12), 0}, {at(14), 0}, {at(25), 1}}, d) {
		t.Error("the reconnects of one relay count as a change of the leader")
	}
}
