package slotlifecycle

import (
	"testing"

	"walrelay/outbox"
)

// A later session replays the rows before a resent one too. Resending those would put them after the
// newer rows that Kafka has acknowledged meanwhile.
func TestOnlyLaterRowsOfAKeyAreResent(t *testing.T) {
	var p Polled
	p.resend([]byte("k"), outbox.Position{LSN: 200, Ordinal: 1})
	for at, want := range map[outbox.Position]bool{{LSN: 100, Ordinal: 5}: false, {LSN: 200}: false, {LSN: 200, Ordinal: 1}: true, {LSN: 300}: true} {
		if got := p.isResent([]byte("k"), at); got != want || p.isResent([]byte("other"), at) {
			t.Errorf("at %v: resent is %v, want %v and only for this key", at, got, want)
		}
	}
}
