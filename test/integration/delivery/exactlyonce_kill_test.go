package delivery

import (
	"testing"

	"walrelay/test/harness/oracle"
)

// The relay is repeatedly killed under load.
func TestKillNineInExactlyOnce(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"wal", "polling"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t, mode)
			b := f.Binary(t).Ready(t)
			load := f.StartLoad(t, oracle.Load{Rows: 3})
			for range *kills {
				f.More(t, 100)
				b.Kill(t)
				b = f.Binary(t)
			}
			b.Ready(t)
			committed := load.Stop()
			f.Settled(t)
			b.Stop(t)
			verify(t, f, committed)
		})
	}
}
