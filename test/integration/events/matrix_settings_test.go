package events

import (
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"

	"walrelay/test/settings"
)

// plan is a combination with all the settings of its installation.
type plan struct {
	choice   combination
	settings map[string]string
}

// byDimension lists the settings that a combination determines. All others are drawn.
var byDimension = []string{
	"RELAY_MODE", "RELAY_DELIVERY", "RELAY_AFTER_PUBLISH", "RELAY_KEEP_DEAD_LETTERS", "OUTBOX_COLUMN_EVENT_ID", "OUTBOX_PENDING", "OUTBOX_PUBLISHED",
	"ROUTER_FORMAT", "ROUTER_HEADERS", "ROUTER_SCHEMA_REGISTRY_URL", "ROUTER_SCHEMA_CHECK", "KAFKA_PARTITIONER", "RELAY_SHARDS",
	"REPLICATION_MESSAGE_PREFIX",
}

// newPlan returns a plan that draws no setting.
func newPlan(c combination) plan {
	s := map[string]string{
		"RELAY_MODE": c[mode], "RELAY_DELIVERY": c[delivery], "RELAY_AFTER_PUBLISH": c[afterPublish],
		"ROUTER_FORMAT": c[format], "KAFKA_PARTITIONER": c[partitioner],
	}

	maps.Copy(s, shapes[c[tableShape]].settings)
	fromTable := func(names ...string) {
		for _, name := range names {
			s[name] = settings.Named(name).Matrix[0]
		}
	}
	if c[afterPublish] == "keep-dead-letters" {
		s["RELAY_AFTER_PUBLISH"] = "keep"
		fromTable("RELAY_KEEP_DEAD_LETTERS")
	}
	if c[afterPublish] == "messages" {
		s["RELAY_AFTER_PUBLISH"] = "keep"
		fromTable("RELAY_KEEP_DEAD_LETTERS", "REPLICATION_MESSAGE_PREFIX")
	}
	if c[header] == "headers" {
		fromTable("ROUTER_HEADERS")
	}
	if c[registry] != "plain" {
		fromTable("ROUTER_SCHEMA_REGISTRY_URL", "ROUTER_SCHEMA_CHECK")
	}
	if c[sharding] == "sharded" {
		fromTable("RELAY_SHARDS")
	}
	if c[disturbance] == "release" {
		fromTable("POLLING_BATCH_ROWS")
	}
	return plan{c, s}
}

func (p plan) has(name string) bool { return p.settings[name] != "" }

// accepts reports whether a setting makes sense with the combination, and with the settings that
// precede it in the table.
func (p plan) accepts(s settings.Setting) bool {
	c := p.choice
	if s.Format != "" && s.Format != c[format] {
		return false
	}

	switch s.Name {
	case "OUTBOX_RETENTION":
		return c[afterPublish] == "mark" && c[tableShape] != "status"
	case "OUTBOX_COLUMN_PUBLISHED_AT":
		return c[tableShape] != "status"
	case "POLLING_NOTIFY_CHANNEL":
		return !p.has("POLLING_NOTIFY")
	case "ROUTER_VALUE_CONVERTER":
		return c[registry] == "plain"
	case "ROUTER_ENVELOPE", "ROUTER_EXPAND_JSON", "ROUTER_ENVELOPE_NAMESPACE":
		return p.has("ROUTER_VALUE_CONVERTER")
	case "ROUTER_SCHEMA_SUBJECT", "ROUTER_SCHEMA_RECORD", "ROUTER_SCHEMA_VERSION", "ROUTER_SCHEMA_REFRESH":
		return c[registry] != "plain"
	case "OUTBOX_TABLES":
		return !p.has("OUTBOX_TABLE") && !p.has("RELAY_PIPELINES") && c[sharding] == "unsharded" && c[disturbance] != "reshard" &&
			c[afterPublish] != "messages"
	case "REPLICATION_SLOT_BUDGET":
		return p.has("OUTBOX_TABLES") && c[mode] == "auto"
	}
	return true
}

// plans returns the installations of -matrix.seed.
var plans = sync.OnceValue(func() []plan { return drawPlans(*seed) })

// drawPlans adds a random subset of the settings to two thirds of the combinations. It draws again
// until every value occurs.
func drawPlans(seed uint64) []plan {
	combinations := pairwise(seed)
	random := rand.New(rand.NewPCG(seed, 1))
	var all []plan
	for range 10_000 {
		all = all[:0]
		for _, c := range combinations {
			p := newPlan(c)
			if random.IntN(3) > 0 {
				p.draw(random)
			}
			all = append(all, p)
		}
		if len(undrawn(all)) == 0 {
			break
		}
	}
	return all
}

func (p plan) draw(random *rand.Rand) {
	for _, s := range settings.All() {
		if len(s.Matrix) > 0 && !slices.Contains(byDimension, s.Name) && p.accepts(s) && random.IntN(2) == 0 {
			p.settings[s.Name] = s.Matrix[random.IntN(len(s.Matrix))]
		}
	}
}

// undrawn lists the table's values for the matrix that no plan has.
func undrawn(all []plan) (missing []string) {
	for _, s := range settings.All() {
		for _, value := range s.Matrix {
			if !slices.ContainsFunc(all, func(p plan) bool { return p.settings[s.Name] == value }) {
				missing = append(missing, s.Name+"="+value)
			}
		}
	}
	return missing
}

func TestEveryValueIsDrawn(t *testing.T) {
	t.Parallel()
	if missing := undrawn(plans()); len(missing) > 0 {
		t.Errorf("no installation has %q", missing)
	}
}
