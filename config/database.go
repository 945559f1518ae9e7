package config

import (
	"fmt"
	"net/url"
	"slices"
	"strings"

	"walrelay/postgres"
)

// Database identifies the database that contains the outbox.
type Database struct {
	URL string `env:"DATABASE_URL" required:"true" secret:"true" doc:"PostgreSQL connection string, as postgres://user:password@host:5432/database or host=… dbname=…. The parameter aws_iam=true selects RDS IAM authentication. If unset, libpq's PG* variables apply, and PGHOST or PGSERVICE is required."`

	File string // path from DATABASE_URL_FILE, if set
}

// libpq lists the variables that can locate the server instead of DATABASE_URL. pgx reads all PG*
// variables directly from the process environment.
var libpq = []string{"PGHOST", "PGSERVICE"}

// usesLibpqEnv reports whether libpq's variables replace DATABASE_URL.
func usesLibpqEnv(vars map[string]string) bool {
	return vars["DATABASE_URL"] == "" && vars["DATABASE_URL_FILE"] == "" && slices.ContainsFunc(libpq, func(name string) bool { return vars[name] != "" })
}

// Validate reports an invalid URL without revealing its password.
func (d Database) Validate() []error {
	if d.URL == "" {
		return nil // parse reports the missing variable
	}

	if _, err := postgres.ParseURL(d.URL); err != nil {
		return []error{err}
	}
	return nil
}

// Redacted is the URL in a form that may be printed: user, hosts, ports and database.
func (d Database) Redacted() string {
	cfg, err := postgres.ParseURL(d.URL)
	if err != nil {
		return "(unreadable)"
	}

	u := url.URL{Scheme: "postgres", User: url.User(cfg.User), Path: "/" + cfg.Database}
	addresses := postgres.Addresses(&cfg.Config)
	hasSocket := slices.ContainsFunc(addresses, func(address string) bool { return strings.Contains(address, "/") })
	if !hasSocket {
		u.Host = strings.Join(addresses, ",")
		return u.String()
	}

	var hosts, ports []string
	for _, server := range postgres.Servers(cfg) {
		hosts = append(hosts, server.Config.Host)
		ports = append(ports, fmt.Sprint(server.Config.Port))
	}
	u.RawQuery = fmt.Sprintf("host=%s&port=%s", strings.Join(hosts, ","), strings.Join(ports, ","))
	return u.String()
}
