package upgrades

import (
	"fmt"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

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
			w := f.Writer(t)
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
						r.begin(t, next).Ready(t)

						// A standby is ready too, and the predecessor's last records can satisfy More. Only a new event
						// shows that the successor has repeated what a killed relay had not recorded.
						key := fmt.Sprint("relay-", len(r.all))
						commit(t, w, key)
						awaitKey(t, f, key)
						f.More(t, 100)
					}
				}
			}
			r.end(t, append(load.Stop(), w.Committed()...))
		})
	}
}

// awaitKey waits for a record with the key.
func awaitKey(t *testing.T, f *fixture.Fixture, key string) {
	t.Helper()
	_, err := f.Consumer(t).Until(fixture.Within(t, fixture.Limit), func(all []*kgo.Record) bool {
		return slices.ContainsFunc(all, func(r *kgo.Record) bool { return string(r.Key) == key })
	})
	if err != nil {
		t.Fatalf("no record has the key %s: %v", key, err)
	}
}
