package config

import (
	"maps"
	"slices"
	"strings"

	"github.com/caarlos0/env/v11"

	"walrelay/internal/plain"
)

// isServiceVariable reports whether a variable belongs to the service if that embeds the relay.
func isServiceVariable(name string) bool {
	return hasPrefix(strings.ToUpper(plain.Value(name)), []string{"HTTP_", "LOG_"})
}

// LoadEmbedded is LoadAll for the environment of a service that embeds the relay. It ignores HTTP_* and LOG_*, and only
// warns of unknown names.
func LoadEmbedded(environ []string) (all []Pipeline, warnings []string, err error) {
	foreign, unknown := Foreign(environ)
	environ = slices.DeleteFunc(slices.Clone(environ), func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		return isServiceVariable(name) || slices.Contains(foreign, name)
	})

	all, warnings, err = LoadAll(environ)
	return all, append(unknown, warnings...), err
}

// Foreign returns the variables that LoadAll rejects although they may be a service's own: unknown names, for which it
// also returns warnings, and HTTP_* and LOG_* with values that walrelay does not understand.
func Foreign(environ []string) (names, warnings []string) {
	pipelines := PipelineNames(environ)
	known := variableNames()
	raw := env.ToMap(environ)
	for _, name := range slices.Sorted(maps.Keys(raw)) {
		alone := []string{name + "=" + raw[name]}
		if isServiceVariable(name) {
			if _, _, err := Load(alone, "DATABASE_URL", "KAFKA_BROKERS"); err != nil {
				names = append(names, name)
			}
			continue
		}

		var problems Problems
		switch pipeline, variable := splitOverride(plain.Value(name), pipelines, known); {
		case pipeline == "":
			problems, _ = checkUnknown(Variables(alone))
		case !slices.Contains(known, variable):
			_, problems = PipelineEnv(append(alone, "RELAY_PIPELINES="+pipeline), pipeline)
		}

		if len(problems) > 0 {
			names = append(names, name)
			warnings = append(warnings, problems.Error())
		}
	}
	return names, warnings
}
