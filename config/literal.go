package config

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/caarlos0/env/v11"

	"walrelay/checkpoint"
	"walrelay/relay"
)

var (
	// comment allows texts such as "Outbox #2" and "Order #{id}".
	comment = regexp.MustCompile(`^#|\s#([^\d{]|$)`)
	// proseComment is for values in which # is ordinary, such as the user #relay or the regular expression [^ #]+.
	proseComment = regexp.MustCompile(`(^|\s)#+(\s+[\pL\d]|$)|\s#\pL[^\\()[\]*+?|$]*$`)

	quotedText = regexp.MustCompile(`"[^"]*"`)
	wildcard   = regexp.MustCompile(`(^|\.)\*|\*($|\.)`)
)

// checkLiterals finds comments and wildcards that would be taken literally: Docker and systemd keep
// a trailing comment as part of the value. Secrets, and values that arrive in quotes, are exempt.
//
// With skip or keep, a comment only causes a warning, because a refused first start would skip the events that are
// written until the next one. OUTBOX_TABLE is the exception, because the relay cannot deliver them from the wrong table.
func checkLiterals(cfg Config, environ []string) (problems Problems, warnings []string) {
	skips := cfg.Relay.ExistingRows == relay.SkipRows || cfg.Relay.AfterPublish == checkpoint.Keep
	raw := env.ToMap(environ)
	for _, s := range Settings() {
		value := strings.TrimSpace(raw[s.Name])
		switch {
		case s.Secret || !strings.EqualFold(s.normalise(value), value):
		case hasComment(s.Name, value):
			problem := fmt.Errorf("%s ends in a # comment, which Docker and systemd keep as part of the value: "+
				"move it to its own line (if the # belongs to the value, include single quotes in the value)", s.Name)
			if skips && s.Name != "OUTBOX_TABLE" {
				warnings = append(warnings, problem.Error())
			} else {
				problems = append(problems, problem)
			}
		case s.Name == "OUTBOX_TABLE" && wildcard.MatchString(value):
			problems = append(problems, fmt.Errorf("%s: %q looks like a pattern, but a relay serves one table: write schema.table, or use OUTBOX_TABLES "+
				"for several (if the table really has this name, include single quotes in the value)", s.Name, value))
		}
	}
	return problems, warnings
}

func hasComment(name, value string) bool {
	if strings.HasSuffix(name, "_REGEX") || name == "KAFKA_SASL_USERNAME" {
		return proseComment.MatchString(value)
	}
	return comment.MatchString(quotedText.ReplaceAllString(value, `""`))
}
