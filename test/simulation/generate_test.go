package simulation

import (
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"walrelay/checkpoint"
	"walrelay/relay"
	"walrelay/test/settings"
)

func TestAThirdOfTheScenariosUseTheDefaults(t *testing.T) {
	const scenarios = 30 // the number that make test runs
	for _, first := range []uint64{1, 1000, 987_654_321} {
		n := 0
		for seed := first; seed < first+scenarios; seed++ {
			p := Generate(seed)
			s := p.Setup
			set := slices.Sorted(maps.Keys(p.Settings.with(s.environment(s.Mode, names{slot: defaultName, publication: defaultName}))))
			if slices.Equal(set, []string{"KAFKA_BROKERS", "KAFKA_COMPRESSION"}) && len(p.allSettings()) == 1 &&
				s.State && s.DeadLetters && s.Settle == 0 && s.Shape == (Shape{}) {
				n++
			}
		}
		if n < scenarios/3 {
			t.Errorf("%d of %d scenarios from seed %d use the default configuration", n, scenarios, first)
		}
	}
}

// The checker reads Setup, so defaults must describe what a relay without settings does.
func TestDefaultsMatchTheProduct(t *testing.T) {
	var o relay.Options
	want := defaults()
	if err := parse(want.environment(want.Mode, names{}), &o.Replication, &o.Polling, &o.Kafka, &o.Relay); err != nil {
		t.Fatal(err)
	}

	got := want
	got.Mode = o.Relay.Mode
	got.After = o.Relay.AfterPublish
	got.Sweep = o.Relay.SweepInterval
	got.Exact = o.Relay.Delivery == relay.ExactlyOnce
	got.DeadLetters = o.Relay.OnPoison == relay.SetAside
	got.Status = o.Replication.StatusInterval
	got.Retry = o.Replication.RetryInterval
	got.BatchRows = o.Polling.BatchRows
	got.BatchBytes = o.Polling.BatchBytes
	got.MaxMessage = int(o.Kafka.MaxMessageBytes)
	if got != want || o.Replication.MaxRetainedWAL != want.maxRetained() {
		t.Errorf("the product's defaults are\n%v\nwith %v of retained WAL, want\n%v", got, o.Replication.MaxRetainedWAL, want)
	}
}

func TestGeneratorDrawsEveryAction(t *testing.T) {
	var drawn tally
	for seed := range uint64(2000) {
		p := Generate(seed)
		var kinds tally
		for _, step := range p.Steps {
			kinds.add(kind(step.Do), 1)
		}

		drawn.merge(kinds)
		s := p.Setup
		for name, is := range map[string]bool{
			"keep with a state table":                         s.After == checkpoint.Keep && s.State,
			"deleted rows with the defaults":                  s.Default && kinds["insert and delete"] > 0,
			"exactly-once: restore and failover":              s.Exact && kinds["Restore"] > 0 && kinds["Promote"] > 0,
			"exactly-once: restore, dead letters, no state":   s.Exact && s.DeadLetters && !s.State && kinds["Restore"] > 0,
			"slot replaced without a state table":             !s.State && kinds["ReplaceSlot"] > 0,
			"table out of the publication with the sweep off": s.Sweep == 0 && kinds["Unpublish"] > 0,
		} {
			if drawn.add(name, 0); is {
				drawn.add(name, 1)
			}
		}
	}

	for seed := range uint64(200) {
		for _, step := range generateSmall(seed).Steps {
			drawn.add(kind(step.Do), 1)
		}
	}

	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}

	action := regexp.MustCompile(`func \((?:\w+ )?([A-Z]\w+)\) do\(`)
	for _, file := range files {
		for _, m := range action.FindAllStringSubmatch(readFile(t, file), -1) {
			drawn.add(m[1], 0)
		}
	}

	for name, n := range drawn {
		if n == 0 && name != "Chain" && name != "ToLeader" { // those are for fixed scenarios
			t.Errorf("never generated: %s", name)
		}
	}
}

// The table of settings is true: the relays get each value that it lists, and no other.
func TestGeneratorDrawsEverySetting(t *testing.T) {
	drawn := make(map[[2]string]bool)
	for seed := range uint64(500) {
		for _, p := range []Plan{Generate(seed), generateSharded(seed)} {
			for _, s := range p.allSettings() {
				for name, value := range s.with(p.Setup.environment(p.Setup.Mode, names{slot: defaultName, publication: defaultName})) {
					if value != "" && settings.Named(name).Reason == "" {
						drawn[[2]string{name, value}] = true
					}
				}
			}
		}
	}

	for _, s := range settings.All() {
		for _, value := range s.Simulation {
			if !drawn[[2]string{s.Name, value}] {
				t.Errorf("never generated: %s=%s", s.Name, value)
			}
			delete(drawn, [2]string{s.Name, value})
		}
	}

	for setting := range drawn {
		t.Errorf("the table of settings lacks %s=%s", setting[0], setting[1])
	}
}

func TestExceptionsAreDocumented(t *testing.T) {
	const name = "docs/development/simulation.md"
	page := strings.ToLower(readFile(t, "../../"+name))
	for _, x := range exceptions {
		if !strings.Contains(page, "| "+string(x)+" |") {
			t.Errorf("%s does not describe the exception %q", name, x)
		}
	}
}

func readFile(t *testing.T, name string) string {
	t.Helper()
	content, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return string(content)
}
