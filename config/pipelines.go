package config

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/caarlos0/env/v11"

	"walrelay/internal/plain"
	"walrelay/internal/spelling"
	"walrelay/outbox"
	"walrelay/postgres"
)

// maxPipelines is the largest number of relays in one process. Each shard and each table of
// OUTBOX_TABLES counts as one.
const maxPipelines = 256

const overridePrefix = "PIPELINE_"

var (
	pipelineName = regexp.MustCompile(`^[a-z0-9_][a-z0-9_-]*$`)
	processWide  = []string{"RELAY_PIPELINES", "RELAY_MEMORY_LIMIT", "HTTP_ADDR", "LOG_LEVEL", "LOG_FORMAT"}
)

// Pipelines configures several outboxes in one process.
type Pipelines struct {
	Names []string `env:"RELAY_PIPELINES" case:"lower" doc:"Comma-separated names of up to 256 pipelines, each publishing one outbox. A pipeline inherits all variables and overrides them with PIPELINE_<NAME>_<VARIABLE>."`

	Tables     []string `env:"OUTBOX_TABLES" doc:"Comma-separated tables or patterns, such as tenant_*.outbox, instead of OUTBOX_TABLE. Each matching table gets a pipeline, including tables created later. Topics and headers can use {schema} and {table}."`
	SlotBudget int      `env:"REPLICATION_SLOT_BUDGET" envDefault:"4" doc:"With OUTBOX_TABLES and RELAY_MODE=auto, further tables are polled once the server has this many slots whose names start with walrelay."`

	PoolWorkers int `env:"RELAY_POOL_WORKERS" envDefault:"4" doc:"With OUTBOX_TABLES, the number of workers that poll the tables without a slot, 1 to 64. Each has one PostgreSQL connection and one Kafka producer. Raise it if PostgreSQL is distant."`

	ConnectionBudget int `env:"RELAY_CONNECTION_BUDGET" envDefault:"0" doc:"With OUTBOX_TABLES, tables that would need more PostgreSQL connections than this are not published, and fail readiness. 0 is three quarters of the server's or database's limit."`
}

// ValidateNames validates only the value of RELAY_PIPELINES.
func ValidateNames(names []string) []error { return Pipelines{Names: names, PoolWorkers: 1}.Validate() }

// Validate rejects invalid patterns, and names that do not map to distinct variable prefixes.
func (p Pipelines) Validate() (errs []error) {
	if len(p.Names) > maxPipelines {
		errs = append(errs, fmt.Errorf("RELAY_PIPELINES: %d pipelines exceed the maximum of %d: split them across deployments", len(p.Names), maxPipelines))
	}

	for _, pattern := range p.Tables {
		if _, err := outbox.ParseTable(pattern); err != nil {
			errs = append(errs, fmt.Errorf("OUTBOX_TABLES: %w", err))
		} else if strings.ContainsAny(pattern, `%?[]{}|\`) {
			errs = append(errs, fmt.Errorf("OUTBOX_TABLES: %q is not a valid pattern: the only wildcard is *, as in tenant_*.outbox", pattern))
		}
	}

	if p.SlotBudget < 0 {
		errs = append(errs, fmt.Errorf("REPLICATION_SLOT_BUDGET: %d is negative: use 0 or more", p.SlotBudget))
	}
	if p.PoolWorkers < 1 || p.PoolWorkers > maxPoolWorkers {
		errs = append(errs, fmt.Errorf("RELAY_POOL_WORKERS: %d is out of range: 1 to %d", p.PoolWorkers, maxPoolWorkers))
	}
	if p.ConnectionBudget < 0 {
		errs = append(errs, fmt.Errorf("RELAY_CONNECTION_BUDGET: %d is negative: use 0 or more", p.ConnectionBudget))
	}

	seen := make(map[string]string)
	for _, name := range p.Names {
		if !pipelineName.MatchString(name) {
			errs = append(errs, fmt.Errorf("RELAY_PIPELINES: %q is not a valid name: use letters, digits, _ and -, and separate names with commas", name))
		} else if other, taken := seen[Prefix(name)]; taken {
			errs = append(errs, fmt.Errorf("RELAY_PIPELINES: %s and %s have the same prefix %s: rename one", other, name, Prefix(name)))
		}
		seen[Prefix(name)] = name
	}

	return errs
}

// Pipeline is the effective configuration of one pipeline.
type Pipeline struct {
	Name    string
	Config  Config
	Environ []string // from which Config was loaded

	Shard         int            // 1 to RELAY_SHARDS in the result of Relays; otherwise 0
	Except        []outbox.Table // tables that OUTBOX_TABLES skips, because they have their own pipeline
	TableOID      uint32         // of a table of OUTBOX_TABLES; otherwise 0
	PollingReason string         // why the slot budget overrides RELAY_MODE, if it does
}

// PipelineNames returns the unvalidated names in RELAY_PIPELINES.
func PipelineNames(environ []string) []string {
	return splitList(Variables(environ)["RELAY_PIPELINES"])
}

// Prefix returns the prefix of a pipeline's variables.
func Prefix(pipeline string) string {
	return overridePrefix + strings.ToUpper(strings.ReplaceAll(pipeline, "-", "_")) + "_"
}

// Override adds the pipeline's prefix to the assignment NAME=value, unless NAME is unknown or
// applies to the whole process.
func Override(pipeline, assignment string) string {
	pipeline, _, _ = strings.Cut(pipeline, "/")
	if !pipelineName.MatchString(pipeline) {
		return assignment // there is no RELAY_PIPELINES
	}

	if name, _, _ := strings.Cut(assignment, "="); slices.Contains(processWide, name) || !slices.Contains(variableNames(), name) {
		return assignment
	}
	return Prefix(pipeline) + assignment
}

// splitOverride parses PIPELINE_<NAME>_<VARIABLE>. One name may be a prefix of another, so it
// prefers a split that leaves a known variable, and then the longest name.
func splitOverride(override string, names, known []string) (pipeline, variable string) {
	found := false
	for _, name := range names {
		rest, ok := strings.CutPrefix(override, Prefix(name))
		if valid := slices.Contains(known, rest); ok && (valid && !found || valid == found && len(name) > len(pipeline)) {
			pipeline = name
			variable = rest
			found = valid
		}
	}
	return pipeline, variable
}

// PipelineEnv returns the environment in which name is the only pipeline and its overrides have
// replaced the ordinary variables. An empty override restores the default.
func PipelineEnv(environ []string, name string) (effective []string, problems Problems) {
	names := PipelineNames(environ)
	known := variableNames()
	raw := env.ToMap(environ)
	vars := make(map[string]string)
	overrides := map[string]string{"RELAY_PIPELINES": name}
	for _, key := range slices.Sorted(maps.Keys(raw)) {
		bare := plain.Value(key)
		switch pipeline, variable := splitOverride(bare, names, known); {
		case pipeline == "":
			vars[bare] = cmp.Or(vars[bare], raw[key])
		case pipeline != name:
		case slices.Contains(processWide, variable):
			problems = append(problems, fmt.Errorf("%s: %s applies to the whole process: set it without the prefix", bare, variable))
		case slices.Contains(known, variable):
			overrides[variable] = raw[key]
		case !serviceLink.MatchString(bare):
			hint := `"walrelay config" lists the variables that a pipeline can override`
			if near, distance := spelling.Nearest(variable, known); distance <= maxTypoDistance {
				hint = "did you mean " + Prefix(name) + near + "?"
			}
			problems = append(problems, fmt.Errorf("%s is unknown: %s", bare, hint))
		}
	}

	for _, s := range Settings() {
		_, value := overrides[s.Name]
		// Overriding either NAME or NAME_FILE replaces both inherited variables.
		if _, file := overrides[s.Name+"_FILE"]; s.Secret && (value || file) {
			delete(vars, s.Name)
			delete(vars, s.Name+"_FILE")
		}
	}

	if overrides["OUTBOX_TABLE"] != "" || overrides["OUTBOX_TABLES"] != "" {
		delete(vars, "OUTBOX_TABLE")
		delete(vars, "OUTBOX_TABLES")
	}

	maps.Copy(vars, overrides)
	for key, value := range vars {
		effective = append(effective, key+"="+value)
	}

	return effective, problems
}

// LoadAll is Load for each name in RELAY_PIPELINES. If that is unset, there is one pipeline with an
// empty name, which is returned even with an error.
func LoadAll(environ []string, optional ...string) (all []Pipeline, warnings []string, err error) {
	names := PipelineNames(environ)
	problems := Problems(ValidateNames(names))
	if len(problems) > 0 {
		return nil, nil, problems
	}

	if len(names) == 0 {
		cfg, warnings, err := Load(environ, optional...)
		all = []Pipeline{{Config: cfg, Environ: environ}}
		if err != nil {
			return all, warnings, err
		}

		if problems := completeTogether(all); len(problems) > 0 {
			return all, warnings, problems
		}
		return all, warnings, nil
	}

	vars := Variables(environ)
	warnings = unusedOverrides(vars, names)
	for _, name := range names {
		effective, invalid := PipelineEnv(environ, name)
		problems = append(problems, invalid...)
		cfg, suspicious, err := Load(effective, optional...)
		invalid, _ = errors.AsType[Problems](err)
		for _, err := range invalid {
			problems = append(problems, fmt.Errorf("pipeline %s: %w", name, err))
		}

		for _, text := range suspicious {
			warnings = append(warnings, "pipeline "+name+": "+text)
		}

		cfg.Pipelines.Names = names
		all = append(all, Pipeline{Name: name, Config: cfg, Environ: effective})
	}

	if len(problems) == 0 {
		problems = completeTogether(all)
	}
	if len(problems) > 0 {
		return nil, warnings, problems
	}

	return all, warnings, nil
}

// unusedOverrides warns of overrides for pipelines that are not in RELAY_PIPELINES. It ignores
// other PIPELINE_* variables, which CI systems set.
func unusedOverrides(vars map[string]string, names []string) (warnings []string) {
	known := variableNames()
	for _, key := range slices.Sorted(maps.Keys(vars)) {
		upper := strings.ToUpper(key)
		if pipeline, _ := splitOverride(key, names, known); pipeline == "" && strings.HasPrefix(upper, overridePrefix) &&
			slices.ContainsFunc(known, func(v string) bool { return strings.HasSuffix(upper, "_"+v) }) {
			warnings = append(warnings, key+" has no effect: the name must be in upper case and listed in RELAY_PIPELINES")
		}
	}
	return warnings
}

// completeTogether checks that individually valid pipelines can share a process, and sets the
// fields that depend on all of them: the memory limit of the process, and Except.
func completeTogether(all []Pipeline) (problems Problems) {
	if Single(all) {
		return nil
	}

	relays := UsageOf(all)
	if err := all[0].CheckCapacity(relays); err != nil {
		problems = append(problems, err)
	}

	claims := Claims{}
	limit := all[0].MemoryLimit(relays)
	for i, p := range all {
		all[i].Config.Relay.MemoryLimit = limit
		if p.Discovers() {
			all[i].Except = tablesWithPipeline(p, all)
			continue
		}

		db, err := postgres.ParseURL(p.Config.Database.URL)
		if err != nil {
			problems = append(problems, err)
			continue
		}

		// A proxy may route by user name, so only the same user implies the same server.
		err = claims.Add(p, fmt.Sprintf("%s@%s:%d", db.User, db.Host, db.Port), cmp.Or(db.Database, db.User))
		if err != nil {
			problems = append(problems, err)
		}
	}

	return problems
}
