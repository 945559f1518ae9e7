package inspect

import (
	"fmt"
	"strings"
	"unicode"

	"walrelay/cmd/walrelay/internal/inspect/guess"
	"walrelay/internal/plain"
)

// envFile formats the settings that need no decision as an environment file. It refuses a value that a
// shell, Docker's --env-file and systemd's EnvironmentFile would not all deliver unchanged.
func envFile(settings []guess.Setting) (string, error) {
	var lines strings.Builder
	for _, s := range settings {
		if s.Question != "" {
			continue
		}
		if what := unportable(s.Value); what != "" {
			return "", fmt.Errorf("%s=%q contains %s, which shells, Docker and systemd read differently: set it manually", s.Name, s.Value, what)
		}
		lines.WriteString(s.Name + "=" + plain.Quote(s.Value) + "\n")
	}
	return lines.String(), nil
}

// unportable describes the part of a value that loaders treat differently, or returns "".
func unportable(value string) string {
	switch {
	case strings.Contains(value, `\`):
		return "a backslash"
	case strings.ContainsFunc(value, unicode.IsControl):
		return "a control character"
	case strings.TrimSpace(value) != value:
		return "leading or trailing space"
	case strings.HasPrefix(value, `"`) || strings.HasPrefix(value, "'"):
		return "a leading quote"
	}
	return ""
}
