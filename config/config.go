// Package config loads every package's Config from the environment. Struct tags define each setting
// once; "walrelay config", docs/reference/configuration.md and the check for misspelt names derive from them.
// Users may not rely on this package.
package config

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/caarlos0/env/v11"

	"walrelay/internal/plain"
	"walrelay/internal/rowstatus"
	"walrelay/internal/size"
	"walrelay/outbox"
	"walrelay/polling"
	"walrelay/postgres"
	"walrelay/postgres/setup"
	"walrelay/relay"
	"walrelay/replication"
	"walrelay/router"
	"walrelay/sink"
)

// Config holds all settings. Its field names are the group headings in listings.
type Config struct {
	Database    Database
	Relay       relay.Config
	Outbox      outbox.Config
	Replication replication.Config
	Polling     polling.Config
	Router      router.Config
	Kafka       sink.Config
	Pipelines   Pipelines
	HTTP        HTTP
	Log         Log
}

// Log configures the log on standard error.
type Log struct {
	Level  slog.Level `env:"LOG_LEVEL" envDefault:"info" doc:"Minimum log level: debug, info, warn or error. walrelay log-level changes it at runtime."`
	Format string     `env:"LOG_FORMAT" case:"lower" envDefault:"text" doc:"Log format: text or json."`
}

// Validate rejects an unknown format.
func (l Log) Validate() []error {
	if l.Format != "text" && l.Format != "json" {
		return []error{fmt.Errorf("LOG_FORMAT: %q is unknown: use text or json", l.Format)}
	}
	return nil
}

// Problems lists configuration errors. Each starts with the name of its variable.
type Problems []error

func (p Problems) Error() string { return errors.Join(p...).Error() }

func (p Problems) Unwrap() []error { return p }

// Load parses an environment in the form of os.Environ. Its only I/O is reading secret and
// certificate files. The error is a Problems with every problem found. Required variables listed in
// optional may be unset. Warnings describe suspicious but usable settings.
func Load(environ []string, optional ...string) (cfg Config, warnings []string, err error) {
	unknown, warnings := checkUnknown(Variables(environ))
	return load(environ, optional, unknown, append(warnings, UnreadDatabaseVariables(environ)...))
}

// load is Load after the search for misspelled variables, which is too slow to repeat for every table.
func load(environ, optional []string, unknown Problems, warnings []string) (cfg Config, _ []string, err error) {
	vars := Variables(environ)
	var problems Problems
	if usesLibpqEnv(vars) {
		optional = append(slices.Clone(optional), "DATABASE_URL")
		if err := postgres.CheckVariables(); err != nil {
			problems = append(problems, err)
		}
	}

	files, unreadable := readSecretFiles(vars)
	problems = append(problems, unreadable...)
	problems = append(problems, expandOwnTable(&cfg, vars)...)
	problems = append(problems, parse(&cfg, vars, optional)...)
	problems = append(problems, checkDiscovery(cfg, vars)...)
	setSecretFiles(&cfg, files)
	cfg.Database.File = files["DATABASE_URL"]

	if db, err := postgres.ParseURL(cfg.Database.URL); err == nil {
		cfg.Database.URL = db.ConnString() // a form that pgx accepts directly
	}

	cfg.Kafka = cfg.Kafka.ResolveSchemes()
	problems = append(problems, validate(&cfg)...)
	literals, comments := checkLiterals(cfg, environ)
	problems = slices.Concat(problems, literals, unknown)
	warnings = append(warnings, comments...)
	if len(problems) > 0 {
		return cfg, warnings, redactPasswords(problems, vars)
	}

	return cfg, append(warnings, cfg.Kafka.Warnings()...), nil
}

// parse fills cfg. The env library's errors identify the Go field rather than the variable, so each
// variable is first parsed separately. Invalid ones keep their defaults.
func parse(cfg *Config, vars map[string]string, optional []string) Problems {
	var problems Problems
	var explicit []string
	good := maps.Clone(vars)
	for _, s := range Settings() {
		value := vars[s.Name]
		if value == "" {
			unreadable := s.Secret && vars[s.Name+"_FILE"] != "" // readSecretFiles has reported it
			if s.Required && !unreadable && !slices.Contains(optional, s.Name) {
				problems = append(problems, s.missing(vars))
			}
			continue
		}

		if err := parseError(s.newHolder(), map[string]string{s.Name: value}); err != nil {
			problems = append(problems, s.explain(value, err))
			delete(good, s.Name)
		}
		if s.Default != "" && relay.IsGuarded(s.Name) {
			explicit = append(explicit, s.Name)
		}
	}

	if err := parseError(cfg, good); err != nil {
		panic(fmt.Sprintf("config: a default cannot be read: %v", err)) // a bug in a struct tag
	}

	cfg.Relay.Explicit = strings.Join(explicit, ",")
	return problems
}

// parseError parses vars into cfg and returns the first error, ignoring unset required variables.
func parseError(cfg any, vars map[string]string) error {
	err := env.ParseWithOptions(cfg, env.Options{Environment: vars, FuncMap: parsers})
	all, ok := errors.AsType[env.AggregateError](err)
	if !ok {
		return err
	}

	for _, err := range all.Errors {
		if !errors.As(err, new(env.VarIsNotSetError)) && !errors.As(err, new(env.EmptyVarError)) {
			return err
		}
	}

	return nil
}

// ErrNotSet is in the error for a required variable that has no value.
var ErrNotSet = errors.New("is not set")

func (s Setting) missing(vars map[string]string) error {
	if foreign := foreignNameOf(s.Name, vars); foreign != "" {
		return fmt.Errorf("%s %w: rename %s, which walrelay does not read", s.Name, ErrNotSet, foreign)
	}

	file := ""
	if s.Secret {
		file = " (or " + s.Name + "_FILE)"
	}
	return fmt.Errorf("%s%s %w: %s", s.Name, file, ErrNotSet, s.Doc)
}

// explain turns a parse error into a message with the expected format.
func (s Setting) explain(value string, err error) error {
	shown := fmt.Sprintf("%q", value)
	if s.Secret {
		shown = "the value"
	}

	if s.isSize {
		if err := new(size.Bytes).UnmarshalText([]byte(value)); err != nil {
			return fmt.Errorf("%s: %w", s.Name, err)
		}
		return fmt.Errorf("%s: %s is too large", s.Name, shown)
	}

	switch s.kind {
	case boolType:
		return fmt.Errorf("%s: %s is neither true nor false", s.Name, shown)
	case durationType:
		return fmt.Errorf("%s: %s is not a duration: write a number and a unit, such as %s", s.Name, shown, cmp.Or(s.examples, "500ms, 10s or 5m"))
	case reflect.TypeFor[slog.Level]():
		return fmt.Errorf("%s: %s is unknown: use debug, info, warn or error", s.Name, shown)
	}

	switch s.kind.Kind() {
	case reflect.Int, reflect.Int16, reflect.Int32, reflect.Int64:
		if _, own := reflect.New(s.kind).Interface().(interface{ UnmarshalText([]byte) error }); !own {
			return fmt.Errorf("%s: %s is not a whole number, or too large", s.Name, shown)
		}
	}

	if s.Secret {
		return fmt.Errorf("%s: the value cannot be read", s.Name)
	}

	// Strip the library's wrapper, which mentions the Go field.
	if perr, ok := errors.AsType[env.ParseError](err); ok {
		err = perr.Err
	}

	return fmt.Errorf("%s: %w", s.Name, err)
}

// validate collects the errors of each group's Validate method.
func validate(cfg *Config) Problems {
	var problems Problems
	if _, err := outbox.ParseTable(cfg.Outbox.Table); err != nil {
		problems = append(problems, fmt.Errorf("OUTBOX_TABLE: %w", err))
	}
	if err := cfg.Kafka.Schemas.CheckFormat(cfg.Router.Format); err != nil {
		problems = append(problems, err)
	}
	if err := cfg.Router.CheckTopicColumn(cfg.Outbox.Columns.Topic); err != nil {
		problems = append(problems, err)
	}

	if _, err := rowstatus.Parse(cfg.Outbox.Pending); err != nil {
		problems = append(problems, fmt.Errorf("OUTBOX_PENDING: %w", err))
	}
	if _, err := rowstatus.Parse(cfg.Outbox.Published); err != nil {
		problems = append(problems, fmt.Errorf("OUTBOX_PUBLISHED: %w", err))
	}

	problems = append(problems, cfg.Relay.CheckMessages(cfg.Replication.MessagePrefix)...)
	parts := reflect.ValueOf(cfg).Elem()
	for i := range parts.NumField() {
		if v, ok := parts.Field(i).Addr().Interface().(interface{ Validate() []error }); ok {
			problems = append(problems, v.Validate()...)
		}
	}

	return problems
}

// readSecretFiles puts the contents of NAME_FILE into NAME, for settings that are secrets, and returns
// the paths by NAME.
func readSecretFiles(vars map[string]string) (map[string]string, Problems) {
	var problems Problems
	files := make(map[string]string)
	for _, s := range Settings() {
		path := vars[s.Name+"_FILE"]
		if !s.Secret || path == "" {
			continue
		}
		if vars[s.Name] != "" {
			problems = append(problems, fmt.Errorf("%s and %s_FILE are both set: keep one", s.Name, s.Name))
			continue
		}

		secret, err := plain.ReadSecret(path)
		if err != nil {
			problems = append(problems, fmt.Errorf("%s_FILE: %w", s.Name, err))
			continue
		}

		vars[s.Name] = s.normalise(secret)
		files[s.Name] = path
	}
	return files, problems
}

// setSecretFiles gives reloadable secrets the path of their file.
func setSecretFiles(cfg *Config, files map[string]string) {
	for _, s := range Settings() {
		if path := files[s.Name]; path != "" {
			field := reflect.ValueOf(cfg).Elem().FieldByIndex(s.index).Addr().Interface()
			if secret, ok := field.(interface{ FromFile(path string) }); ok {
				secret.FromFile(path)
			}
		}
	}
}

// Setup returns the settings from which package setup builds the outbox.
func (c Config) Setup() setup.Settings { return relay.Admin(c.RelayOptions()).Setup() }

// RelayOptions returns the options of a relay with these settings.
func (c Config) RelayOptions() relay.Options {
	return relay.Options{
		Database: c.Database.URL, URLFile: c.Database.File, Outbox: c.Outbox, Replication: c.Replication,
		Polling: c.Polling, Router: c.Router, Kafka: c.Kafka, Relay: c.Relay,
	}
}
