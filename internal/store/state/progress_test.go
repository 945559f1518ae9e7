package state

import (
	"testing"

	"walrelay/outbox"
)

func TestProgressRoundTrip(t *testing.T) {
	const stream = "walrelay a+b c"
	at := outbox.Position{Ordinal: 7} // the LSN is stored in its own column
	published := outbox.Position{LSN: 0xFF_0000_0001, Ordinal: 3}
	for text, want := range map[string]Progress{
		Progress{Settled: at, Published: published, Process: "P"}.text(stream): {Settled: at, Published: published, Process: "P"},
		Progress{Settled: at, Process: "P"}.text(stream):                       {Settled: at, Process: "P"},
		"P 7 " + stream: {Settled: at, Process: "P"}, // written by an earlier release
	} {
		var got Progress
		if !got.parse(text, stream) || got != want {
			t.Errorf("%q: %+v, want %+v", text, got, want)
		}
		if got.parse(text, "walrelay a") {
			t.Errorf("parse(%q) accepted the wrong stream", text)
		}
	}
}
