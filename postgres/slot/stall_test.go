package slot

import (
	"strings"
	"testing"
)

func TestStallCauses(t *testing.T) {
	absent := Settings{Failover: true, Standbys: []string{"node3"}, unavailable: []string{"node3"}}
	running := walsenderActivity{visible: true}
	idle := walsenderActivity{visible: true, waitType: "Client", wait: "WalSenderWaitForWAL"}
	for name, c := range map[string]struct {
		settings Settings
		seen     []walsenderActivity
		want     string
	}{
		"absent standby":             {absent, []walsenderActivity{{}}, "no standby is connected to slot node3"},
		"not a failover slot":        {Settings{unavailable: absent.unavailable}, []walsenderActivity{idle}, ""},
		"lagging standby":            {Settings{Standbys: absent.Standbys}, []walsenderActivity{{true, "Client", "WaitForStandbyConfirmation", 0, 0}}, "(node3)"},
		"lock":                       {Settings{}, []walsenderActivity{{true, "Lock", "relation", 42, 0}}, "pid 42"},
		"spilling, activity hidden":  {Settings{}, []walsenderActivity{{spillBytes: 1}, {spillBytes: 2}}, "spilled to disk"},
		"reading spill files":        {Settings{}, []walsenderActivity{{true, "IO", "ReorderBufferRead", 0, 0}, running}, "spilled to disk"},
		"spilled before this stall":  {Settings{}, []walsenderActivity{{spillBytes: 9}, {spillBytes: 9}}, ""},
		"busy":                       {Settings{}, []walsenderActivity{running}, "still decoding"},
		"it waits for the relay now": {Settings{}, []walsenderActivity{running, {true, "Client", "WalSenderWriteData", 0, 5}}, ""},
	} {
		var f StallFinder
		var got Stall
		for _, a := range c.seen {
			got = f.explain(c.settings, a, 160010)
		}
		if !strings.Contains(got.Text, c.want) || (got.Text == "") != (c.want == "") {
			t.Errorf("%s: got %q, want %q", name, got.Text, c.want)
		}
	}
}

func TestBusyWalsenderOfAReleaseWithTheMemoryBug(t *testing.T) {
	var f StallFinder
	if got := f.explain(Settings{}, walsenderActivity{visible: true}, 160009); !strings.Contains(got.Remedy, "upgrade to PostgreSQL 16.") {
		t.Errorf("a busy walsender: %+v", got)
	}
	if got := f.explain(Settings{}, walsenderActivity{visible: true, waitType: "Client"}, 160009); got != (Stall{}) {
		t.Errorf("an idle walsender: %+v", got)
	}

	got := f.explain(Settings{}, walsenderActivity{visible: true, wait: "ReorderBufferRead"}, 160009)
	if !strings.Contains(got.Remedy, "a restart decodes it again") || !strings.Contains(got.Remedy, "upgrade to PostgreSQL 16.") {
		t.Errorf("a walsender that has spilled a transaction: %+v", got)
	}
}

func TestHeadroomEndsWhereTheSlotIsOverItsLimit(t *testing.T) {
	const gib = 1 << 30
	w := Status{Slot: true, Restart: 1, Current: 1 + gib, SafeWALSize: 11 * gib, keepSize: 12 * gib}
	if got := (&Manager{MaxRetainedWAL: 10 * gib}).Headroom(w); got != 9*gib {
		t.Errorf("the relay's limit is lower: %d", got)
	}
	if got := new(Manager).Headroom(w); got != 11*gib-12*gib/keepShare {
		t.Errorf("only the server has a limit: %d", got)
	}
	if got := new(Manager).Headroom(Status{SafeWALSize: -1, keepSize: -1}); got != -1 {
		t.Errorf("no limit: %d", got)
	}
}
