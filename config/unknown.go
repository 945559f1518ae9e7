package config

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"walrelay/internal/spelling"
)

// Other programs use the same prefixes (OUTBOX_DB, KAFKA_HOME, LOG_DIR), so only a likely
// misspelling is an error. Any other unknown name causes a warning if it starts with one of
// ownPrefixes, and is ignored if it starts with one of sharedPrefixes.
var (
	ownPrefixes    = []string{"RELAY_", "OUTBOX_", "REPLICATION_", "ROUTER_", "POLLING_", "KAFKA_"}
	sharedPrefixes = []string{"HTTP_", "LOG_", "DATABASE_", "KRB5_"}
)

// columnPrefix marks names that are errors if unknown, since a column would silently stay unmapped.
const columnPrefix = "OUTBOX_COLUMN_"

// serviceLink matches the variables that Kubernetes injects for a Service, such as "outbox".
var serviceLink = regexp.MustCompile(`^[A-Z0-9_]+_(SERVICE_HOST|SERVICE_PORT(_[A-Z0-9_]+)?|PORT(_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)?)$`)

// maxTypoDistance is the largest edit distance treated as a misspelling.
const maxTypoDistance = 2

// minTypoLength is the length from which a name does not resemble a setting by chance.
const minTypoLength = 12

// isTypo reports whether a name with an unknown prefix, such as KAKFA_BROKERS, is meant to be the setting near.
// Short generic names must be closer, because SMTP_ADDR is only two edits from HTTP_ADDR.
func isTypo(name, near string, distance int) bool {
	if len(name) < minTypoLength && hasPrefix(near, sharedPrefixes) {
		return distance <= 1
	}
	return distance <= maxTypoDistance
}

// checkUnknown reports unknown variables that appear to be meant for walrelay.
func checkUnknown(vars map[string]string) (problems Problems, warnings []string) {
	known := variableNames()
	for _, name := range slices.Sorted(maps.Keys(vars)) {
		upper := strings.ToUpper(name)
		own := hasPrefix(upper, ownPrefixes)
		shared := hasPrefix(upper, sharedPrefixes)

		if slices.Contains(known, name) || serviceLink.MatchString(name) {
			continue
		}

		near, distance := spelling.Nearest(upper, known)
		meant := withOtherPrefix(upper, known)
		switch {
		case distance <= maxTypoDistance && (own || shared):
			problems = append(problems, fmt.Errorf("%s is unknown: did you mean %s?", name, near))
		case strings.HasPrefix(upper, columnPrefix):
			problems = append(problems, fmt.Errorf(`%s is unknown: "walrelay config" lists every variable`, name))
		case foreignNames[upper] != nil:
			warnings = append(warnings, name+" has no effect: walrelay uses "+strings.Join(foreignNames[upper], " and "))
		case isLibpqFile(name, vars):
			warnings = append(warnings, name+" has no effect: set "+strings.TrimSuffix(name, "_FILE")+", or use DATABASE_URL_FILE")
		case own && slices.Contains(known, upper+"_FILE"):
			warnings = append(warnings, name+" has no effect: did you mean "+upper+"_FILE?")
		case isTypo(name, near, distance):
			warnings = append(warnings, name+" has no effect: did you mean "+near+"?")
		case meant != "" && vars[meant] == "": // if both are set, this one is another program's, or only supplies the value
			warnings = append(warnings, name+" has no effect: did you mean "+meant+"?")
		case own:
			warnings = append(warnings, name+" is not a setting of walrelay and has no effect on it")
		}
	}
	return problems, warnings
}

// isLibpqFile reports whether name is the _FILE form of a libpq variable that is unset. If that is set, a script has read the file.
func isLibpqFile(name string, vars map[string]string) bool {
	variable, isFile := strings.CutSuffix(name, "_FILE")
	return isFile && vars[variable] == "" && slices.Contains([]string{"PGHOST", "PGPORT", "PGDATABASE", "PGUSER", "PGPASSWORD"}, variable)
}

// foreignNames maps the variables that are usual with other Kafka clients to our settings.
var foreignNames = map[string][]string{
	"KAFKA_BOOTSTRAP_SERVERS": {"KAFKA_BROKERS"},
	"KAFKA_BOOTSTRAP_SERVER":  {"KAFKA_BROKERS"},
	"KAFKA_BROKER_LIST":       {"KAFKA_BROKERS"},
	"KAFKA_SERVERS":           {"KAFKA_BROKERS"},
	"KAFKA_URL":               {"KAFKA_BROKERS"},
	"KAFKA_USER":              {"KAFKA_SASL_USERNAME"},
	"KAFKA_USERNAME":          {"KAFKA_SASL_USERNAME"},
	"KAFKA_PASSWORD":          {"KAFKA_SASL_PASSWORD"},
	"KAFKA_SASL_JAAS_CONFIG":  {"KAFKA_SASL_USERNAME", "KAFKA_SASL_PASSWORD"},
	"KAFKA_SECURITY_PROTOCOL": {"KAFKA_TLS", "KAFKA_SASL_MECHANISM"},
	"KAFKA_SSL_CA_LOCATION":   {"KAFKA_TLS_CA_FILE"},
	"KAFKA_COMPRESSION_TYPE":  {"KAFKA_COMPRESSION"},
	"KAFKA_TOPIC":             {"ROUTER_TOPIC"},
	"KAFKA_TOPIC_PREFIX":      {"ROUTER_TOPIC"},
}

// foreignNameOf returns a variable of vars that is another client's name for the setting, or "".
func foreignNameOf(setting string, vars map[string]string) string {
	for _, name := range slices.Sorted(maps.Keys(foreignNames)) {
		if vars[name] != "" && slices.Equal(foreignNames[name], []string{setting}) {
			return name
		}
	}
	return ""
}

// guessedPrefixes lists prefixes that users guess, with the real ones.
var guessedPrefixes = []struct{ guessed, real string }{
	{"WALRELAY_", "RELAY_"},
	{"WALRELAY_", ""},
	{"POLL_", "POLLING_"},
}

// withOtherPrefix returns the known name that differs from name only by a guessed prefix, or "".
func withOtherPrefix(name string, known []string) string {
	for _, p := range guessedPrefixes {
		if rest, found := strings.CutPrefix(name, p.guessed); found && slices.Contains(known, p.real+rest) {
			return p.real + rest
		}
	}
	return ""
}

func hasPrefix(name string, prefixes []string) bool {
	return slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(name, p) })
}

// variableNames lists every variable, including the _FILE forms of secrets.
func variableNames() (names []string) {
	for _, s := range Settings() {
		names = append(names, s.Name)
		if s.Secret {
			names = append(names, s.Name+"_FILE")
		}
	}
	return names
}
