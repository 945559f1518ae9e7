package deadletter

import (
	"errors"
	"testing"
	"time"
)

func TestGiveUp(t *testing.T) {
	for _, c := range []struct {
		name               string
		leaderless         time.Duration
		sawLeader, expired bool
		want               error
	}{
		{name: "no relay has been seen yet", leaderless: time.Second},
		{name: "no relay runs", leaderless: 4 * time.Second, want: ErrNoLeader},
		{name: "the leader reconnects slowly", leaderless: 10 * time.Second, sawLeader: true},
		{name: "the leader has stopped", leaderless: 30 * time.Second, sawLeader: true, want: ErrNoLeader},
		{name: "the wait ends without a leader", leaderless: 4 * time.Second, sawLeader: true, expired: true, want: ErrNoLeader},
		{name: "the wait ends with a leader", sawLeader: true, expired: true, want: ErrTimeout},
	} {
		if got := giveUp(c.leaderless, c.sawLeader, c.expired); !errors.Is(got, c.want) {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}
