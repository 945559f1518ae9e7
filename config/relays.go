package config

import (
	"cmp"
	"fmt"
	"slices"
	"sync"

	"walrelay/checkpoint"
	"walrelay/internal/size"
	"walrelay/polling/pool"
	"walrelay/relay"
)

// maxPooledTables is the largest number of pooled tables in one process.
const maxPooledTables = 5000

const maxPoolWorkers = 64

// Each relay after the first, and each pooled table, raises the default and the minimum of RELAY_MEMORY_LIMIT.
const (
	defaultMemoryPerRelay size.Bytes = 16 << 20
	minMemoryPerRelay     size.Bytes = 8 << 20
	defaultMemoryPerTable size.Bytes = 128 << 10
	minMemoryPerTable     size.Bytes = 96 << 10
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

// Usage counts what a process runs.
type Usage struct {
	Relays int // pipelines and shards with connections and a producer of their own
	Pooled int // tables that share workers

	workers int // the highest RELAY_POOL_WORKERS of those tables
}

// Add returns u with one more entry of Relays, or one less if n is -1.
func (u Usage) Add(p Pipeline, n int) Usage {
	if p.Pooled() {
		u.Pooled += n
		u.workers = max(u.workers, p.Config.Pipelines.PoolWorkers)
	} else {
		u.Relays += n
	}
	return u
}

// UsageOf counts the entries of Relays(all).
func UsageOf(all []Pipeline) (u Usage) {
	for _, p := range Relays(all) {
		u = u.Add(p, 1)
	}
	return u
}

// memory returns what the relays after the first and the pooled tables add to a limit. A worker
// counts as a relay, and includes its first table.
func (u Usage) memory(perRelay, perTable size.Bytes) size.Bytes {
	workers := min(u.Pooled, cmp.Or(u.workers, pool.DefaultWorkers))
	return size.Bytes(max(0, u.Relays+workers-1))*perRelay + size.Bytes(u.Pooled-workers)*perTable
}

// Pooled reports whether p is a table of OUTBOX_TABLES that shares workers with others.
func (p Pipeline) Pooled() bool {
	return p.TableOID != 0 && p.Config.Relay.Mode == relay.Polling && p.PoolsPolledTables()
}

// PoolsPolledTables reports whether the polled tables of a template share workers. Exactly-once needs
// a producer per table, and keep needs a slot.
func (p Pipeline) PoolsPolledTables() bool {
	return p.Config.Relay.Delivery != relay.ExactlyOnce && p.Config.Relay.AfterPublish != checkpoint.Keep
}

// MemoryLimit returns the memory limit of a process, before any allowance for Kafka topics.
func (p Pipeline) MemoryLimit(u Usage) size.Bytes {
	if p.SetsMemoryLimit() {
		return p.Config.Relay.MemoryLimit
	}
	return u.DefaultMemoryLimit()
}

// SetsMemoryLimit reports whether RELAY_MEMORY_LIMIT is set.
func (p Pipeline) SetsMemoryLimit() bool { return Variables(p.Environ)["RELAY_MEMORY_LIMIT"] != "" }

// DefaultMemoryLimit is the result of MemoryLimit if RELAY_MEMORY_LIMIT is not set.
func (u Usage) DefaultMemoryLimit() size.Bytes {
	return defaultMemoryLimit() + u.memory(defaultMemoryPerRelay, defaultMemoryPerTable)
}

var defaultMemoryLimit = sync.OnceValue(func() size.Bytes { return relay.DefaultOptions().Relay.MemoryLimit })

// MemoryShares returns a memory limit and the number of relays that divide it. With OUTBOX_TABLES
// it assumes as many relays as fit, because a running relay cannot shrink its buffers.
func MemoryShares(relays []Pipeline) (limit size.Bytes, shares int) {
	if !slices.ContainsFunc(relays, Pipeline.Discovers) {
		return relays[0].MemoryLimit(Usage{Relays: len(relays)}), len(relays)
	}
	limit = relays[0].MemoryLimit(Usage{Relays: maxPipelines})
	return limit, min(maxPipelines, 1+int((limit-relay.MinMemoryLimit)/minMemoryPerRelay))
}

// CheckCapacity returns an error if the process of p cannot run this much.
func (p Pipeline) CheckCapacity(u Usage) error {
	if u.Relays > maxPipelines {
		return fmt.Errorf("RELAY_PIPELINES, RELAY_SHARDS and OUTBOX_TABLES: %d tables and shards exceed the maximum of %d: split them across deployments",
			u.Relays, maxPipelines)
	}
	if u.Pooled > maxPooledTables {
		return fmt.Errorf("OUTBOX_TABLES: %d pooled tables exceed the maximum of %d: split them across deployments", u.Pooled, maxPooledTables)
	}

	if limit, least := p.MemoryLimit(u), relay.MinMemoryLimit+u.memory(minMemoryPerRelay, minMemoryPerTable); limit < least {
		return fmt.Errorf("RELAY_MEMORY_LIMIT: %v is too small for %d pipelines or shards: use at least %v", limit, u.Relays+u.Pooled, least)
	}
	return nil
}
