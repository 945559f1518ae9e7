package logonce

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestMessagesBelongToTheirOwner(t *testing.T) {
	var out bytes.Buffer
	log := Scope(slog.New(slog.NewTextHandler(&out, nil)))
	var first, second Messages
	for range 2 {
		first.Warn(log, "slow")
		first.Info(log, "idle")
		second.Warn(log, "slow")
	}

	first.Forget("slow")
	if first.Logged("slow") || !first.Logged("idle") || !second.Logged("slow") {
		t.Error("Forget must affect one message of one owner")
	}

	first.Warn(log, "slow")
	first.Reset()
	first.Info(log, "idle")
	for line, want := range map[string]int{"level=WARN msg=slow": 3, "level=INFO msg=idle": 2} {
		if got := strings.Count(out.String(), line); got != want {
			t.Errorf("%q was logged %d times, want %d", line, got, want)
		}
	}
}

func TestMessageIsDueAfterItsInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m Messages
		for i, want := range []bool{true, false, true, false} {
			if got := m.Due("locked", time.Minute); got != want {
				t.Errorf("after %d s: due is %v, want %v", 30*i, got, want)
			}
			time.Sleep(30 * time.Second)
		}
	})
}
