// The files matrix_*_test.go run the built program on real servers with every pair of features, and with
// settings drawn from package settings. The expected records are stated here and do not come from
// the router.

package events

import (
	"flag"
	"maps"
	"math/rand/v2"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
	"walrelay/test/settings"
)

var seed = flag.Uint64("matrix.seed", 1, "selects the combinations, the drawn settings and the generated outboxes")

func TestMatrix(t *testing.T) {
	t.Parallel()
	for _, p := range plans() {
		t.Run(p.choice.String(), func(t *testing.T) {
			t.Parallel()
			exercise(install(t, p, mockRegistry))
		})
	}
}

// TestMatrix uses one version of PostgreSQL. The plans with logical messages also run on the others.
func TestMatrixOfMessages(t *testing.T) {
	t.Parallel()
	harness.Only(t, harness.Versions)
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		for _, p := range plans() {
			if p.choice[afterPublish] == "messages" {
				t.Run(p.choice.String(), func(t *testing.T) {
					t.Parallel()
					exercise(install(t, p, mockRegistry, fixture.On(server)))
				})
			}
		}
	})
}

// The plans that can run in a pool also do, because the draw rarely combines the settings for one.
func TestMatrixOfPool(t *testing.T) {
	t.Parallel()
	tables := settings.Named("OUTBOX_TABLES")
	pooled := 0
	for _, p := range plans() {
		s := maps.Clone(p.settings)
		if !p.accepts(tables) || s["RELAY_MODE"] == "wal" || s["RELAY_DELIVERY"] == "exactly-once" || s["RELAY_AFTER_PUBLISH"] == "keep" {
			continue
		}

		s[tables.Name] = tables.Matrix[0]
		s["REPLICATION_SLOT_BUDGET"] = "0"
		pooled++
		t.Run(p.choice.String(), func(t *testing.T) {
			t.Parallel()
			exercise(install(t, plan{p.choice, s}, mockRegistry))
		})
	}
	if pooled == 0 {
		t.Error("no plan can run in a pool")
	}
}

func exercise(in *installation) {
	in.command(0, "migrate", "up")
	in.command(0, "doctor")
	in.start()
	in.write("a", "b", "c")
	in.awaitDelivery()

	disturbances[in.choice[disturbance]](in)
	in.stall()
	in.writeLarge("a", "b", "c")
	in.awaitDelivery()
	in.relay.Stop(in.t)

	records := in.readTopic()
	in.checkRecords(records)
	in.checkAudit(records)
	in.checkInbox(records)
}

// Settings that conflict are refused by run and doctor alike; an operation that the settings rule
// out is refused by its command.
func TestUnsupportedPairsAreRefusedByName(t *testing.T) {
	t.Parallel()
	for p, names := range unsupported {
		c := randomCombination(rand.New(rand.NewPCG(*seed, 0)), p)
		t.Run(strings.Join(p[:], ","), func(t *testing.T) {
			t.Parallel()
			in := install(t, newPlan(c), mockRegistry)
			switch p[1] {
			case "replay":
				in.command(0, "migrate", "up")
				in.mustName(in.command(refused, "replay", "--all"), names...)
			case "reshard":
				in.command(0, "migrate", "up")
				in.mustName(in.command(refused, "reshard", "2"), names...)
			case "row-id":
				in.mustName(in.command(refused, "migrate", "up"), names...)
				in.f.Setenv("REPLICATION_MESSAGE_PREFIX", "")
				in.command(0, "migrate", "up")
				in.f.Setenv("REPLICATION_MESSAGE_PREFIX", in.settings["REPLICATION_MESSAGE_PREFIX"])
				in.mustName(in.command(refused, "run"), names...)
				in.mustName(in.command(refused, "doctor"), names...)
			case "release":
				in.command(0, "migrate", "up")
				in.mustName(in.command(refused, "pause", "--topic", in.topic), names...)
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
