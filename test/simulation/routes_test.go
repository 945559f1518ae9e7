package simulation

import (
	"testing"
	"time"

	"walrelay/relay"
)

// If the key is a field of the payload, a session reads the payloads of all dead letters to route them
// before it publishes any. On a slow link, that ends in time only if each payload is sent once.
func TestDeadLettersAreRoutedOverASlowLink(t *testing.T) { // seed 721505393
	s := withStateTable(relay.WAL)
	s.Slot = true
	s.DeadLetters = true
	s.Extended = true
	s.Delay = 30 * time.Millisecond
	s.Buffer = 4 << 10
	s.BatchBytes = 64 << 10
	r := mustPass(t, Plan{Setup: s, Settings: Settings{"OUTBOX_COLUMN_PARTITION_KEY": "payload.order"}, Steps: []Step{
		{At: 5 * time.Second, Do: Pause{Topic: "app.order.created", For: 80 * time.Second}},
		{At: 20 * time.Second, Do: Write{Seed: 1, Rows: 300, Size: 12 << 10, Keys: 1, Only: 1}},
	}})
	if r.Read != 300 {
		t.Errorf("%d events were produced from a table, want all 300\n%s", r.Read, r.Log)
	}
}
