package config

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"walrelay/checkpoint"
	"walrelay/internal/plain"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/relay"
)

// templated lists the variables in which a pipeline replaces {schema} and {table}. For a single
// relay, these placeholders keep referring to columns.
var templated = []string{
	"ROUTER_TOPIC", "ROUTER_TOPIC_MAP", "ROUTER_TOPIC_ALLOW", "ROUTER_HEADERS", "ROUTER_SERVICE", "ROUTER_SOURCE",
	"ROUTER_ENVELOPE_NAMESPACE", "RELAY_DEAD_LETTER_TOPIC", "POLLING_NOTIFY_CHANNEL",
}

// expandTable replaces {schema} and {table} in vars. It rejects a name that could be read as part
// of a setting's syntax, such as a second header.
func expandTable(vars map[string]string, t outbox.Table) (problems Problems) {
	special := func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) && r != '_' && r != '-' }
	for _, variable := range templated {
		for _, p := range []struct{ placeholder, name string }{{"{schema}", t.Schema}, {"{table}", t.Name}} {
			switch {
			case !strings.Contains(vars[variable], p.placeholder):
			case strings.ContainsFunc(p.name, special):
				problems = append(problems, fmt.Errorf("%s: %q cannot replace %s: rename it using only letters, digits, _ and -", variable, p.name, p.placeholder))
			default:
				vars[variable] = strings.ReplaceAll(vars[variable], p.placeholder, p.name)
			}
		}
	}
	return problems
}

// expandOwnTable applies expandTable to the variables of a pipeline. With OUTBOX_TABLES, the default
// table serves as an example, so that the templates can be validated.
func expandOwnTable(cfg *Config, vars map[string]string) Problems {
	t, err := outbox.ParseTable(cmp.Or(vars["OUTBOX_TABLE"], "outbox"))
	if err != nil || vars["RELAY_PIPELINES"] == "" && vars["OUTBOX_TABLES"] == "" {
		return nil // validate reports an invalid name
	}

	cfg.Relay.Templates = make(map[string]string)
	for _, name := range templated {
		cfg.Relay.Templates[name] = vars[name]
	}
	return expandTable(vars, t)
}

// checkDiscovery rejects settings that cannot apply to all tables of OUTBOX_TABLES.
func checkDiscovery(cfg Config, vars map[string]string) (problems Problems) {
	if len(cfg.Pipelines.Tables) == 0 {
		return nil
	}
	if vars["OUTBOX_TABLE"] != "" {
		problems = append(problems, errors.New("OUTBOX_TABLE and OUTBOX_TABLES are both set: keep one"))
	}
	if cfg.Replication.Slot != slot.DefaultName || cfg.Replication.Publication != slot.DefaultName {
		problems = append(problems, errors.New("OUTBOX_TABLES gives each table its own slot and publication: unset REPLICATION_SLOT and REPLICATION_PUBLICATION"))
	}

	// Each discovered table is a first start, so skipping existing rows would lose its first events.
	switch r := cfg.Relay; {
	case r.ExistingRows == relay.SkipRows:
		problems = append(problems,
			errors.New("RELAY_EXISTING_ROWS=skip would discard the first events of each new table of OUTBOX_TABLES: unset it, and mark old rows as published yourself"))
	case r.ExistingRows == relay.AutoRows && r.AfterPublish == checkpoint.Keep:
		problems = append(problems,
			errors.New("RELAY_AFTER_PUBLISH=keep would skip the first events of each new table of OUTBOX_TABLES: set RELAY_EXISTING_ROWS=publish"))
	}

	if cfg.Replication.MessagePrefix != "" {
		problems = append(problems,
			errors.New("OUTBOX_TABLES cannot be combined with REPLICATION_MESSAGE_PREFIX, because every table would publish every message: use OUTBOX_TABLE"))
	}
	if cfg.Relay.Shards > 1 {
		problems = append(problems,
			errors.New("OUTBOX_TABLES cannot be combined with RELAY_SHARDS: give a busy table its own pipeline in RELAY_PIPELINES, and shard that"))
	}

	return problems
}

// Discovers reports whether OUTBOX_TABLES is set in an environment.
func Discovers(environ []string) bool { return Variables(environ)["OUTBOX_TABLES"] != "" }

// Discovers reports whether p is a template for the tables of OUTBOX_TABLES.
func (p Pipeline) Discovers() bool { return len(p.Config.Pipelines.Tables) > 0 }

// Discovered reports whether p is the result of ForTable. Other names have no dot.
func (p Pipeline) Discovered() bool { return strings.Contains(p.Name, ".") }

// TablePipeline returns the name of the pipeline that the template p creates for a table.
func (p Pipeline) TablePipeline(table string) string {
	if p.Name == "" {
		return table
	}
	return p.Name + "/" + table
}

// Selects reports whether selection is empty, or names the pipeline or its template.
func Selects(selection, pipeline string) bool {
	return selection == "" || pipeline == selection || strings.HasPrefix(pipeline, selection+"/")
}

// ForTable returns the pipeline that the template p creates for a table.
func (p Pipeline) ForTable(t outbox.Table, slot, publication string) (Pipeline, error) {
	vars := Variables(p.Environ)
	if problems := expandTable(vars, t); len(problems) > 0 {
		return Pipeline{}, problems
	}

	vars["OUTBOX_TABLES"] = ""
	vars["OUTBOX_TABLE"] = t.String()
	vars["REPLICATION_SLOT"] = slot
	vars["REPLICATION_PUBLICATION"] = publication

	own := Pipeline{Name: p.TablePipeline(t.String()), Environ: slices.Clone(p.Environ)}
	for _, name := range append([]string{"OUTBOX_TABLES", "OUTBOX_TABLE", "REPLICATION_SLOT", "REPLICATION_PUBLICATION"}, templated...) {
		own.Environ = append(own.Environ, name+"="+plain.Quote(vars[name])) // the last assignment wins
	}

	var err error
	own.Config, _, err = load(own.Environ, []string{"KAFKA_BROKERS"}, nil, nil) // the template has checked for it
	own.Config.Relay.Templates = p.Config.Relay.Templates
	return own, err
}

// tablesWithPipeline returns the tables in the database of p that have a pipeline of their own.
func tablesWithPipeline(p Pipeline, all []Pipeline) (tables []outbox.Table) {
	address := func(p Pipeline) string {
		db, err := postgres.ParseURL(p.Config.Database.URL)
		if err != nil {
			return p.Config.Database.URL
		}
		return fmt.Sprintf("%s:%d/%s", db.Host, db.Port, cmp.Or(db.Database, db.User))
	}

	for _, other := range all {
		if t, err := outbox.ParseTable(other.Config.Outbox.Table); err == nil && !other.Discovers() && address(other) == address(p) {
			tables = append(tables, t)
		}
	}

	return tables
}
