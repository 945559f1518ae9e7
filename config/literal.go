package config

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/caarlos0/env/v11"
)

var (
	trailingComment = regexp.MustCompile(`\s#(\D|$)`)
	wildcard        = regexp.MustCompile(`(^|\.)\*|\*($|\.)`)
)

// checkLiterals finds comments and wildcards that would be taken literally: Docker and systemd keep
// a trailing comment as part of the value. Values that arrive in quotes are exempt.
func checkLiterals(environ []string) (problems Problems, warnings []string) {
	const literal = "if the table really has this name, include single quotes in the value"
	raw := env.ToMap(environ)
	for _, s := range Settings() {
		value := strings.TrimSpace(raw[s.Name])
		switch {
		case s.Secret || !strings.EqualFold(s.normalise(value), value):
		case s.Name == "OUTBOX_TABLE" && wildcard.MatchString(value):
			problems = append(problems,
				fmt.Errorf("%s: %q looks like a pattern, but a relay serves one table: write schema.table, or use OUTBOX_TABLES for several (%s)", s.Name, value, literal))
		case s.Name == "OUTBOX_TABLE" && trailingComment.MatchString(value):
			problems = append(problems, fmt.Errorf("%s: %q ends in a comment: move it to its own line (%s)", s.Name, value, literal))
		case trailingComment.MatchString(value):
			warnings = append(warnings, s.Name+" seems to end in a # comment, which is read as part of the value: move it to its own line")
		}
	}
	return problems, warnings
}
