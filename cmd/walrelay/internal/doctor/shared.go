package doctor

import (
	"context"
	"sync"

	"walrelay/cmd/walrelay/internal/fleet"
	"walrelay/config"
)

// shared holds the results of the checks that are the same for all tables of one OUTBOX_TABLES setting.
// It is safe for concurrent use.
type shared struct {
	slots       []string // of all those tables; each table checks its own
	results     sync.Map // of *sharedResult, by key
	closeClient func()   // set by the one check that creates the Kafka client
}

type sharedResult struct {
	once     sync.Once
	findings []Finding
	value    any
}

func (s *shared) close() {
	if s.closeClient != nil {
		s.closeClient()
	}
}

// onceValue runs check for the first table that reaches it. Every table reports its findings and gets
// its result. key must cover everything that check reads and that differs between the tables.
func onceValue[T any](c *checker, key string, check func() T) T {
	entry, _ := c.shared.results.LoadOrStore(key, new(sharedResult))
	r := entry.(*sharedResult)
	r.once.Do(func() {
		found := c.found
		c.found = func(f Finding) { r.findings = append(r.findings, f) }
		r.value = check()
		c.found = found
	})

	for _, f := range r.findings {
		c.found(f)
	}

	return r.value.(T)
}

// once is onceValue for a check without a result.
func (c *checker) once(ctx context.Context, key string, check func(context.Context)) {
	onceValue(c, key, func() bool { check(ctx); return true })
}

// checkTables checks the tables of one template concurrently, and reports their findings in order.
func checkTables(ctx context.Context, template string, tables []config.Pipeline, running []Running, report func(config.Pipeline, Finding)) {
	s := new(shared)
	defer s.close()

	for _, p := range tables {
		s.slots = append(s.slots, p.Config.Replication.Slot)
	}

	set := &tableSet{template: template, size: len(tables)}
	fleet.Each(ctx, tables, func(p config.Pipeline) (findings []Finding, _ error) {
		c := checker{cfg: p.Config, found: func(f Finding) { findings = append(findings, f) }, shared: s, pipeline: p.Name, running: running}
		c.run(ctx, nil, nil)
		return findings, nil
	}, func(p config.Pipeline, findings []Finding, err error) {
		if err != nil {
			findings = []Finding{{Part: Settings, Check: "all", Status: Fail, Text: "not checked: " + err.Error()}}
		}

		for _, f := range findings {
			if set.size > 1 {
				f.set = set
				f.kind = kindOf(f, p.Config)
			}
			report(p, f)
		}
	})
}
