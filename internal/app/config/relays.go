package config

import (
	"fmt"
	"slices"

	"walrelay/internal/base/size"
	"walrelay/relay"
)

// Each relay after the first raises the default and the minimum of RELAY_MEMORY_LIMIT.
const (
	defaultMemoryPerRelay size.Bytes = 16 << 20
	minMemoryPerRelay     size.Bytes = 8 << 20
)

// Single reports whether the result of LoadAll is one relay that needs no supervisor.
func Single(all []Pipeline) bool {
	return len(all) == 1 && all[0].Name == "" && !all[0].Discovers() && all[0].Config.Relay.Shards <= 1
}

// Relays replaces each sharded pipeline with one entry per shard.
func Relays(all []Pipeline) (relays []Pipeline) {
	for _, p := range all {
		if p.Config.Relay.Shards <= 1 {
			relays = append(relays, p)
			continue
		}
		for p.Shard = 1; p.Shard <= p.Config.Relay.Shards; p.Shard++ {
			relays = append(relays, p)
		}
	}
	return relays
}

// RelayOptions returns the options for one entry of Relays.
func (p Pipeline) RelayOptions() relay.Options {
	o := p.Config.RelayOptions()
	o.Shard = p.Shard
	return o
}

// Wrap prefixes an error with the name and shard of p. It returns nil if err is nil.
func (p Pipeline) Wrap(err error) error {
	if err != nil && p.Shard != 0 {
		err = fmt.Errorf("shard %d: %w", p.Shard, err)
	}
	if err != nil && p.Name != "" {
		err = fmt.Errorf("pipeline %s: %w", p.Name, err)
	}
	return err
}

// MemoryLimit returns the memory limit of a process with this many relays.
func (p Pipeline) MemoryLimit(relays int) size.Bytes {
	if normaliseEnv(p.Environ)["RELAY_MEMORY_LIMIT"] != "" {
		return p.Config.Relay.MemoryLimit
	}
	return relay.DefaultOptions().Relay.MemoryLimit + size.Bytes(max(0, relays-1))*defaultMemoryPerRelay
}

// MemoryShares returns a memory limit and the number of relays that divide it. With OUTBOX_TABLES
// it assumes as many relays as fit, because a running relay cannot shrink its buffers.
func MemoryShares(relays []Pipeline) (limit size.Bytes, shares int) {
	if !slices.ContainsFunc(relays, Pipeline.Discovers) {
		return relays[0].MemoryLimit(len(relays)), len(relays)
	}
	limit = relays[0].MemoryLimit(MaxPipelines)
	return limit, min(MaxPipelines, 1+int((limit-relay.MinMemoryLimit)/minMemoryPerRelay))
}

// CheckCapacity returns an error if the process of p cannot run this many relays.
func (p Pipeline) CheckCapacity(relays int) error {
	if relays > MaxPipelines {
		return fmt.Errorf("RELAY_PIPELINES, RELAY_SHARDS and OUTBOX_TABLES: %d tables and shards exceed the maximum of %d: split them across deployments",
			relays, MaxPipelines)
	}
	if limit, least := p.MemoryLimit(relays), relay.MinMemoryLimit+size.Bytes(relays-1)*minMemoryPerRelay; limit < least {
		return fmt.Errorf("RELAY_MEMORY_LIMIT: %v is too small for %d pipelines or shards: use at least %v", limit, relays, least)
	}
	return nil
}
