package postgres

import (
	"errors"
	"fmt"
	"os"
)

// variables lists the libpq environment variables that can be invalid, each with a valid parameter
// that overrides it. If the override makes parsing succeed, that variable is the cause.
var variables = []struct{ name, override string }{
	{"PGPORT", "port=5432"}, {"PGSSLMODE", "sslmode=prefer"}, {"PGSSLROOTCERT", "sslrootcert="}, {"PGSSLCERT", "sslcert= sslkey="},
	{"PGSSLKEY", "sslcert= sslkey="}, {"PGSSLCERTMODE", "sslcertmode=allow"}, {"PGSSLNEGOTIATION", "sslnegotiation=postgres"}, {"PGSSLSNI", "sslsni=1"},
	{"PGCONNECT_TIMEOUT", "connect_timeout=10"}, {"PGTARGETSESSIONATTRS", "target_session_attrs=any"}, {"PGCHANNELBINDING", "channel_binding=prefer"},
	{"PGREQUIREAUTH", "require_auth="}, {"PGMINPROTOCOLVERSION", "min_protocol_version=3.0"}, {"PGMAXPROTOCOLVERSION", "max_protocol_version=latest"},
}

// CheckVariables reports an invalid libpq environment variable. pgx uses them for parameters that
// DATABASE_URL omits. The error never includes the value, which could be a secret.
func CheckVariables() error {
	if err := checkVariables(""); err != nil {
		return err
	}
	_, err := ParseURL("") // for the variables that pgx does not know
	return err
}

// checkVariables checks the variables for a connection to host. The host matters because TLS
// variables are ignored for Unix sockets.
func checkVariables(host string) error {
	_, err := parseConfig(host)
	if err == nil || asFileError(err) != nil {
		return err
	}

	for _, v := range variables {
		if os.Getenv(v.name) == "" {
			continue
		}
		if _, err := parseConfig(host + " " + v.override); err == nil {
			return fmt.Errorf("%s has an invalid value or refers to an unreadable file", v.name)
		}
	}

	if os.Getenv("PGSERVICE") != "" {
		return errors.New("PGSERVICE matches no service in ~/.pg_service.conf or PGSERVICEFILE; the file must be UTF-8 text without a byte-order mark")
	}

	return errors.New("libpq environment variables (such as PGPORT or PGSSLMODE) have invalid values")
}
