package docs

import (
	"regexp"
	"strings"
	"testing"
)

func TestTheAlertsThatPageAreTheCriticalOnes(t *testing.T) {
	const page = "docs/operate/monitoring.md"
	_, section, _ := strings.Cut(read(t, page), "\n### Which alerts should page someone\n")
	section, _, _ = strings.Cut(section, "\n#")

	critical := map[string]bool{}
	for _, rule := range strings.Split(read(t, "deploy/prometheus/walrelay.rules.yaml"), "- alert: ")[1:] {
		name, _, _ := strings.Cut(rule, "\n")
		critical[name] = critical[name] || strings.Contains(rule, "severity: critical")
	}

	for name, want := range critical {
		listed := regexp.MustCompile("(?m)^\\|.*`" + name + "`").MatchString(section)
		if listed != want {
			t.Errorf("%s: critical in the rules: %t, but in the table of %s: %t", name, want, page, listed)
		}
	}
}
