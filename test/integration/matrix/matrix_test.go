// Package matrix runs the built program on real servers with every pair of features. The
// expected records are stated here and do not come from the router.
package matrix

import (
	"flag"
	"os"
	"slices"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

var seed = flag.Uint64("matrix.seed", 1, "selects the set of combinations that covers all pairs")

func TestMain(m *testing.M) { os.Exit(fixture.Run(m)) }

func TestMatrix(t *testing.T) {
	t.Parallel()
	for _, c := range pairwise(*seed) {
		t.Run(c.String(), func(t *testing.T) {
			t.Parallel()
			exercise(install(t, c, mockRegistry))
		})
	}
}

func exercise(in *installation) {
	in.command(0, "migrate", "up")
	in.command(0, "doctor")
	in.start()
	in.write("a", "b", "c")
	in.awaitDelivery()
	disturbances[in.choice[disturbance]](in)
	in.write("a", "b", "c")
	in.awaitDelivery()
	in.relay.Stop(in.t)

	records := in.readTopic()
	in.checkRecords(records)
	in.checkAudit(records)
	in.checkInbox(records)
}

var disturbances = map[string]func(*installation){
	"restart": func(in *installation) {
		in.relay.Stop(in.t)
		in.write("a", "b", "a", "c", "a")
		in.start()
	},
	"reshard": func(in *installation) {
		in.setShards(2)
		in.write("a", "b", "a")
		in.command(0, "reshard", "2")
		in.write("a", "c", "a")
		in.relay.Stop(in.t)
		in.start()
	},
	"pause": func(in *installation) {
		scope := []string{"--topic", in.topic}
		// Pausing one topic needs the dead-letter table, which keep does not use by default.
		if in.choice[afterPublish] == "keep" {
			in.mustName(in.command(refused, "pause", "--topic", in.topic), "RELAY_AFTER_PUBLISH")
			scope = nil
		}
		in.command(0, append([]string{"pause"}, scope...)...)
		published := len(in.events)
		in.write("a", "b", "a")
		if scope != nil {
			in.awaitDeadLetters("3")
		}
		if n := len(in.readTopic()); n != published {
			in.t.Errorf("%d records during the pause, want %d", n, published)
		}
		in.command(0, append([]string{"resume"}, scope...)...)
	},
	// The topic is disallowed by mistake. The operator corrects the setting and retries.
	"dead-letter": func(in *installation) {
		in.relay.Stop(in.t)
		in.f.Setenv("ROUTER_TOPIC_ALLOW", "other.*")
		in.start()
		in.write("a")
		in.awaitDeadLetters("1")
		in.relay.Stop(in.t)
		in.f.Setenv("ROUTER_TOPIC_ALLOW", "")
		in.start()
		in.write("a", "b")
		in.awaitDeadLetters("2") // key a is blocked, key b is not
		in.command(0, "dead-letter", "retry", "--wait", "50s")
	},
	"replay": func(in *installation) {
		in.awaitSQL("0", "SELECT count(*) FROM outbox WHERE NOT ("+shapes[in.choice[tableShape]].published+")")
		in.command(0, "replay", "--all")
		for _, e := range slices.Clone(in.events) {
			e.replayed = true
			in.events = append(in.events, e)
		}
	},
}

// Settings that conflict are refused by run and doctor alike; an operation that the settings rule
// out is refused by its command.
func TestUnsupportedPairsAreRefusedByName(t *testing.T) {
	t.Parallel()
	all := allCombinations()
	for p, names := range unsupported {
		c := all[slices.IndexFunc(all, func(c combination) bool { return slices.Equal(c.conflicts(), []pair{p}) })]
		t.Run(strings.Join(p[:], ","), func(t *testing.T) {
			t.Parallel()
			in := install(t, c, mockRegistry)
			switch p[1] {
			case "replay":
				in.command(0, "migrate", "up")
				in.mustName(in.command(refused, "replay", "--all"), names...)
			case "dead-letter":
				in.command(0, "migrate", "up")
				in.mustName(in.command(refused, "dead-letter", "retry"), names...)
			default:
				in.mustName(in.command(2, "run"), names...)
				in.mustName(in.command(refused, "doctor"), names...)
			}
		})
	}
}
