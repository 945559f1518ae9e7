package doctor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"walrelay/cmd/walrelay/internal/fleet"
	"walrelay/config"
	"walrelay/runner/supervisor"
)

// runAll checks a single relay, or each selected pipeline and discovered table. It then
// checks that they can run together. running is the result of observe.
func runAll(ctx context.Context, environ []string, selection string, running []Running, found func(Finding)) {
	all, warnings, err := config.LoadAll(environ)
	problems, _ := errors.AsType[config.Problems](err)
	if config.Single(all) || err != nil && len(all) == 1 && !all[0].Discovers() {
		c := checker{cfg: all[0].Config, found: found, alone: true, running: running}
		c.run(ctx, problems, warnings)
		return
	}

	c := &checker{found: found, part: Pipelines}
	var resolved supervisor.Resolved
	if err == nil {
		resolved = supervisor.Resolve(ctx, all, selection)
	}

	var checklist []Finding
	report := func(p config.Pipeline, f Finding) {
		if f.Status == ToDo {
			f.Pipeline = p.Name
			checklist = append(checklist, f)
			return
		}
		found(f.forPipeline(p.Name))
	}

	for _, configured := range all {
		own := slices.DeleteFunc(slices.Clone(resolved.Pipelines), func(p config.Pipeline) bool { return !config.Selects(configured.Name, p.Name) })
		if configured.Discovers() {
			checkTables(ctx, configured.Name, own, running, report)
		} else if len(own) > 0 {
			one := checker{cfg: configured.Config, found: func(f Finding) { report(configured, f) }, pipeline: configured.Name, pipelines: all, running: running}
			one.run(ctx, nil, nil)
		}
	}

	all = resolved.Pipelines
	for _, item := range mergeChecklists(checklist, len(all), selection != "") {
		found(item)
	}

	for _, text := range warnings {
		c.warn("environment", text)
	}

	for _, err := range problems {
		c.fail("environment", err.Error())
	}

	if err == nil {
		c.checkDiscovery(resolved)
	}

	c.checkCapacity(ctx, all)
}

func (c *checker) checkDiscovery(r supervisor.Resolved) {
	for _, err := range append(r.Errors, r.Problems...) {
		c.fail("tables", err.Error())
	}

	for _, text := range r.Warnings {
		c.warn("tables", text)
	}

	for _, p := range r.Missing {
		c.warn("tables", fmt.Sprintf("table %s does not exist, although its schema matches", p.Config.Outbox.Table),
			shell("%s migrate up", supervisor.Program(p.Name)))
	}

	if len(r.Pipelines) == 0 {
		c.fail("tables", "there is no table to check", do("check OUTBOX_TABLES and --pipeline"))
	} else if err := r.Pipelines[0].CheckCapacity(config.UsageOf(r.Pipelines)); err != nil {
		c.fail("tables", err.Error())
	}
}

// forPipeline labels f and rewrites its fix so that it applies to that pipeline only.
func (f Finding) forPipeline(name string) Finding {
	f.Pipeline = name
	f.Text = supervisor.Hints(name, f.Text)

	f.Fix = slices.Clone(f.Fix)
	for i, step := range f.Fix {
		switch step.How {
		case Shell:
			f.Fix[i].Text = supervisor.Command(name, step.Text)
		case Do:
			f.Fix[i].Text = supervisor.Hints(name, step.Text)
		case Set:
			f.Fix[i].Text = config.Override(name, step.Text)
		}
	}

	return f
}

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
