package events

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

// dimension is one independent choice of a user. A new feature adds its own here.
type dimension int

const (
	mode dimension = iota
	delivery
	afterPublish
	tableShape
	format
	header
	registry
	partitioner
	sharding
	disturbance
	dimensions
)

var choices = [dimensions][]string{
	mode:         {"auto", "wal", "polling"},
	delivery:     {"at-least-once", "exactly-once"},
	afterPublish: {"mark", "delete", "keep", "keep-dead-letters", "messages"},
	tableShape:   {"default", "uuid", "row-id", "status"},
	format:       {"native", "debezium", "cloudevents", "cloudevents-json"},
	header:       {"no-headers", "headers"},
	registry:     {"plain", "registry", "avro", "protobuf"},
	partitioner:  {"murmur2", "crc32", "fnv1a"},
	sharding:     {"unsharded", "sharded"},
	disturbance:  {"restart", "reshard", "takeover", "pause", "release", "dead-letter", "add-column", "replay", "change"},
}

// combination has one choice for each dimension. No two dimensions share the name of a choice.
type combination [dimensions]string

func (c combination) String() string { return strings.Join(c[:], ",") }

// pair is two choices, in the order of their dimensions.
type pair [2]string

func (c combination) pairs() []pair {
	var all []pair
	for i, first := range c {
		for _, second := range c[i+1:] {
			all = append(all, pair{first, second})
		}
	}
	return all
}

// unsupported lists the pairs that cannot work, with the settings that the refusal must name.
var unsupported = map[pair][]string{
	{"auto", "keep"}:                 {"RELAY_MODE", "RELAY_AFTER_PUBLISH"},
	{"auto", "keep-dead-letters"}:    {"RELAY_MODE", "RELAY_AFTER_PUBLISH"},
	{"polling", "keep"}:              {"RELAY_MODE", "RELAY_AFTER_PUBLISH"},
	{"polling", "keep-dead-letters"}: {"RELAY_MODE", "RELAY_AFTER_PUBLISH"},
	{"auto", "messages"}:             {"RELAY_MODE", "REPLICATION_MESSAGE_PREFIX"},
	{"polling", "messages"}:          {"RELAY_MODE", "REPLICATION_MESSAGE_PREFIX"},
	{"messages", "row-id"}:           {"OUTBOX_COLUMN_EVENT_ID", "REPLICATION_MESSAGE_PREFIX"},
	{"messages", "sharded"}:          {"RELAY_SHARDS", "REPLICATION_MESSAGE_PREFIX"},
	{"messages", "reshard"}:          {"REPLICATION_MESSAGE_PREFIX"},
	{"messages", "replay"}:           {"messages"},
	{"cloudevents-json", "registry"}: {"ROUTER_FORMAT", "ROUTER_SCHEMA_REGISTRY_URL"},
	{"cloudevents-json", "avro"}:     {"ROUTER_FORMAT", "ROUTER_SCHEMA_REGISTRY_URL"},
	{"cloudevents-json", "protobuf"}: {"ROUTER_FORMAT", "ROUTER_SCHEMA_REGISTRY_URL"},
	{"keep", "dead-letter"}:          {"RELAY_AFTER_PUBLISH"},
	{"keep", "release"}:              {"RELAY_AFTER_PUBLISH"},
	{"keep", "replay"}:               {"RELAY_AFTER_PUBLISH"},
	{"keep-dead-letters", "replay"}:  {"RELAY_AFTER_PUBLISH"},
	{"delete", "replay"}:             {"RELAY_AFTER_PUBLISH"},
}

func (c combination) conflicts() []pair {
	var found []pair
	for p := range unsupported {
		if slices.Contains(c[:], p[0]) && slices.Contains(c[:], p[1]) {
			found = append(found, p)
		}
	}
	return found
}

// randomCombination returns a combination with exactly the given conflicts.
func randomCombination(random *rand.Rand, conflicts ...pair) (c combination) {
	for {
		for d, names := range choices {
			c[d] = names[random.IntN(len(names))]
		}
		if slices.Equal(c.conflicts(), conflicts) {
			return c
		}
	}
}

// pairwise greedily selects supported combinations until every supported pair is covered.
func pairwise(seed uint64) []combination {
	random := rand.New(rand.NewPCG(seed, 0))
	candidates := make([]combination, 3000) // each pair occurs in dozens of them
	for i := range candidates {
		candidates[i] = randomCombination(random)
	}

	var selected []combination
	covered := map[pair]bool{}
	for {
		var best combination
		var gained []pair
		for _, c := range candidates {
			if added := slices.DeleteFunc(c.pairs(), func(p pair) bool { return covered[p] }); len(added) > len(gained) {
				best = c
				gained = added
			}
		}
		if len(gained) == 0 {
			return selected
		}

		selected = append(selected, best)
		for _, p := range gained {
			covered[p] = true
		}
	}
}

func TestEveryPairIsCoveredOrRefused(t *testing.T) {
	t.Parallel()
	covered := map[pair]bool{}
	for _, plan := range plans() {
		for _, p := range plan.choice.pairs() {
			covered[p] = true
		}
	}

	for d, names := range choices {
		for _, first := range names {
			for _, second := range slices.Concat(choices[d+1:]...) {
				p := pair{first, second}
				if refused := unsupported[p] != nil; covered[p] == refused {
					t.Errorf("%v: covered %v, refused %v", p, covered[p], refused)
				}
			}
		}
	}
}
