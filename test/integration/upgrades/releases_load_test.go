package upgrades

import (
	"strings"
	"testing"

	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

type setting struct {
	delivery, mode, after string
	migrated              bool // the current binary runs its migrations before taking over
}

func (s setting) String() string {
	name := s.delivery + " " + s.mode + " " + s.after
	if s.migrated {
		name += " migrated"
	}
	return name
}

func combinations() []setting {
	if !*all {
		return []setting{
			{"at-least-once", "wal", "mark", false},
			{"at-least-once", "auto", "mark", true},
			{"at-least-once", "polling", "mark", false},
			{"at-least-once", "polling", "delete", true},
			{"at-least-once", "wal", "keep", false},
			{"exactly-once", "wal", "mark", false},
			{"exactly-once", "polling", "mark", true},
			{"exactly-once", "wal", "delete", true},
		}
	}

	var every []setting
	for _, delivery := range []string{"at-least-once", "exactly-once"} {
		for _, mode := range []string{"wal", "auto", "polling"} {
			for _, after := range []string{"mark", "delete", "keep"} {
				if after == "keep" && mode != "wal" {
					continue // RELAY_AFTER_PUBLISH=keep does not support polling
				}
				every = append(every, setting{delivery, mode, after, false}, setting{delivery, mode, after, true})
			}
		}
	}
	return every
}

// The two versions alternate under load, after both graceful stops and kills.
func testUnderLoad(t *testing.T, released program) {
	for _, s := range combinations() {
		t.Run(s.String(), func(t *testing.T) {
			t.Parallel()
			f := newTable(t, released, s.mode, s.delivery, fixture.Set("RELAY_AFTER_PUBLISH", s.after))
			r := succession{f: f}
			r.begin(t, released).Ready(t)
			load := f.StartLoad(t, oracle.Load{Writers: 2, Rows: 5, Mixed: true})
			f.More(t, 100)
			if s.migrated {
				current.command(t, f, "migrate", "up")
			}

			rounds := 1
			if *all {
				rounds = 5
			}

			for range rounds {
				for _, kill := range []bool{!s.migrated, s.migrated} {
					for _, next := range released.turns() {
						if kill {
							r.kill(t)
						} else {
							r.runs.Stop(t)
						}
						successor := r.begin(t, next).Ready(t)

						// A standby is ready too, and the predecessor's last records can satisfy More.
						fixture.Await(t, "the successor leads", func() bool {
							log := successor.Log()
							return strings.Contains(log, `"msg":"streaming"`) || strings.Contains(log, `"msg":"polling"`)
						})
						f.More(t, 100)
					}
				}
			}
			r.end(t, load.Stop())
		})
	}
}
