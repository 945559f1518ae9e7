package config

import (
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"walrelay/postgres"
)

// connectionVariable matches the names under which frameworks and images take the parts of a connection.
var connectionVariable = regexp.MustCompile(`^(DATABASE|DB|POSTGRES|POSTGRESQL|SPRING_DATASOURCE|SPRING_R2DBC|QUARKUS_DATASOURCE)_` +
	`(USERNAME|USER|PASSWORD|PASS|HOST|PORT|NAME)(_FILE)?$`)

// UnreadDatabaseVariables returns a warning for each variable, such as DATABASE_PASSWORD, that appears to
// be meant for the connection but is not read. One that only supplies a part of DATABASE_URL causes none.
func UnreadDatabaseVariables(environ []string) (warnings []string) {
	vars := Variables(environ)
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(vars)), func(name string) bool {
		return !connectionVariable.MatchString(name) || vars[name] == "" || strings.HasPrefix(vars[name], "tcp://") // a Kubernetes Service
	})
	if len(names) == 0 {
		return nil
	}

	path := vars["DATABASE_URL_FILE"]
	if file, err := os.Stat(path); err == nil && !file.Mode().IsRegular() {
		return nil // a pipe can be read only once, and Load needs it
	}

	url := map[string]string{"DATABASE_URL": vars["DATABASE_URL"], "DATABASE_URL_FILE": path}
	readSecretFiles(url) // Load reports its problems
	db, err := postgres.ParseURL(url["DATABASE_URL"])
	if err != nil {
		return nil // likewise
	}

	user := connectionPart{"user", "PGUSER", db.User}
	password := connectionPart{"password", "PGPASSWORD", db.Password}
	parts := map[string]connectionPart{
		"USERNAME": user, "USER": user, "PASSWORD": password, "PASS": password,
		"HOST": {"host", "PGHOST", db.Host},
		"PORT": {"port", "PGPORT", strconv.Itoa(int(db.Port))},
		"NAME": {"database", "PGDATABASE", db.Database},
	}

	for _, name := range names {
		match := connectionVariable.FindStringSubmatch(name)
		part := parts[match[2]]

		// Variables with another prefix are probably another program's if the relay has its own password.
		isForeign := match[1] != "DATABASE" && db.Password != ""
		if !isForeign && vars[name] != part.value {
			warnings = append(warnings, fmt.Sprintf("%s has no effect: put the %s in DATABASE_URL, or set %s if the URL has none", name, part.name, part.libpq))
		}
	}

	return warnings
}

// connectionPart is a part of the connection, with its libpq variable and the value in effect.
type connectionPart struct{ name, libpq, value string }
