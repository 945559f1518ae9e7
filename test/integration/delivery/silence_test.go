package delivery

import (
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// A server that decodes a huge transaction can time out at the same LSN in every session. After two
// disconnects without progress, the relay doubles wal_sender_timeout.
func TestRepeatedDisconnectsRaiseSenderTimeout(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	proxy := harness.NewProxy(t)
	r := f.Relay(t, through(proxy, f)).Ready(t)

	// Block published_at updates, so that no session can advance the confirmed LSN.
	markable := unmarkable(t, f)
	w := f.Writer(t)
	fixture.Commit(t, w, order("a"))
	f.Events(t, 1)

	streaming := func() bool { return r.Status().Phase == "streaming" }
	for range 3 { // the first session made progress and does not count
		fixture.Await(t, "the relay streams", streaming)
		since := r.Status().Since
		proxy.Cut()
		fixture.Await(t, "another session streams", func() bool { return streaming() && r.Status().Since.After(since) })
	}
	fixture.Contains(t, r.Log(), "raising wal_sender_timeout", "wal_sender_timeout=30s")

	markable()
	f.Settled(t)
	r.Stop(t)
	f.Verify(t, w.Committed())
}
