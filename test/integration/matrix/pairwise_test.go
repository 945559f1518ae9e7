package matrix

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
	registry
	partitioner
	sharding
	disturbance
	dimensions
)

var choices = [dimensions][]string{
	mode:         {"auto", "wal", "polling"},
	delivery:     {"at-least-once", "exactly-once"},
	afterPublish: {"mark", "delete", "keep", "keep-dead-letters"},
	tableShape:   {"default", "uuid", "row-id", "status"},
	format:       {"native", "debezium", "cloudevents", "cloudevents-json"},
	registry:     {"plain", "registry", "avro", "protobuf"},
	partitioner:  {"murmur2", "crc32", "fnv1a"},
	sharding:     {"unsharded", "sharded"},
	disturbance:  {"restart", "reshard", "pause", "dead-letter", "replay"},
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
	{"cloudevents-json", "registry"}: {"ROUTER_FORMAT", "ROUTER_SCHEMA_REGISTRY_URL"},
	{"cloudevents-json", "avro"}:     {"ROUTER_FORMAT", "ROUTER_SCHEMA_REGISTRY_URL"},
	{"cloudevents-json", "protobuf"}: {"ROUTER_FORMAT", "ROUTER_SCHEMA_REGISTRY_URL"},
	{"keep", "dead-letter"}:          {"RELAY_AFTER_PUBLISH"},
	{"keep", "replay"}:               {"RELAY_AFTER_PUBLISH"},
	{"keep-dead-letters", "replay"}:  {"RELAY_AFTER_PUBLISH"},
	{"delete", "replay"}:             {"RELAY_AFTER_PUBLISH"},
}

func (c combination) conflicts() []pair {
	return slices.DeleteFunc(c.pairs(), func(p pair) bool { return unsupported[p] == nil })
}

func allCombinations() []combination {
	all := []combination{{}}
	for d, names := range choices {
		var longer []combination
		for _, c := range all {
			for _, name := range names {
				c[d] = name
				longer = append(longer, c)
			}
		}
		all = longer
	}
	return all
}

// pairwise greedily selects supported combinations until every supported pair is covered.
func pairwise(seed uint64) []combination {
	candidates := slices.DeleteFunc(allCombinations(), func(c combination) bool { return len(c.conflicts()) > 0 })
	rand.New(rand.NewPCG(seed, 0)).Shuffle(len(candidates), func(i, j int) {
		candidates[i], candidates[j] = candidates[j], candidates[i]
	})
	var selected []combination
	covered := map[pair]bool{}
	for {
		var best combination
		var gained []pair
		for _, c := range candidates {
			if added := slices.DeleteFunc(c.pairs(), func(p pair) bool { return covered[p] }); len(added) > len(gained) {
				best, gained = c, added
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
	covered := map[pair]bool{}
	for _, c := range pairwise(*seed) {
		for _, p := range c.pairs() {
			covered[p] = true
		}
	}
	for _, c := range allCombinations() {
		for _, p := range c.pairs() {
			if refused := unsupported[p] != nil; covered[p] == refused {
				t.Fatalf("%v: covered %v, refused %v", p, covered[p], refused)
			}
		}
	}
}
