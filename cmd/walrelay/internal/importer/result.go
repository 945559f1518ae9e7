package importer

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"walrelay/internal/plain"
)

// Result holds the settings for the imported connectors and the report on their properties.
type Result struct {
	pipelines []*pipeline
	names     map[string]bool // of the pipelines
	sets      []*propertySet
	problems  []string // differences that belong to no single property
	notes     []string
}

func (r *Result) problem(format string, args ...any) {
	r.problems = appendNew(r.problems, fmt.Sprintf(format, args...))
}

func (r *Result) note(format string, args ...any) {
	r.notes = appendNew(r.notes, fmt.Sprintf(format, args...))
}

func appendNew(list []string, text string) []string {
	if slices.Contains(list, text) {
		return list
	}
	return append(list, text)
}

var nameSeparators = regexp.MustCompile(`^[^a-z]+|[^a-z0-9]+`)

// add gives a pipeline a unique name that is valid in variable and slot names.
func (r *Result) add(p *pipeline) {
	const maxLength = 30
	base := nameSeparators.ReplaceAllString(strings.ToLower(strings.TrimPrefix(p.table.String(), "public.")), "_")
	base = cmp.Or(strings.Trim(base[:min(len(base), maxLength)], "_"), "outbox")
	p.name = base
	for n := 2; r.names[p.name]; n++ {
		p.name = base + strconv.Itoa(n)
	}

	r.names[p.name] = true
	r.pipelines = append(r.pipelines, p)
}

// Identical reports whether the settings reproduce the connectors' records.
func (r *Result) Identical() bool {
	for _, s := range r.sets {
		for _, p := range s.byKey {
			if p.status == unsupported {
				return false
			}
		}
	}
	return len(r.problems) == 0
}

// Env returns the settings as an environment file for a shell, Docker or systemd.
func (r *Result) Env() string {
	var shared, overrides strings.Builder
	if !r.Identical() {
		shared.WriteString("# INCOMPLETE: these settings do not reproduce Debezium's records. See the import's report.\n")
	}

	differs := make(map[string]bool)
	for _, p := range r.pipelines {
		first := r.pipelines[0].settings
		for _, name := range slices.AppendSeq(slices.Collect(maps.Keys(first)), maps.Keys(p.settings)) {
			differs[name] = differs[name] || p.settings[name] != first[name]
		}
	}

	var names []string
	for i, p := range r.pipelines {
		names = append(names, p.name)
		for _, name := range slices.Sorted(maps.Keys(p.settings)) {
			switch value := p.settings[name]; {
			case value == "":
			case differs[name]:
				fmt.Fprintf(&overrides, "PIPELINE_%s_%s=%s\n", strings.ToUpper(p.name), name, plain.Quote(value))
			case i == 0:
				fmt.Fprintf(&shared, "%s=%s\n", name, plain.Quote(value))
			}
		}
	}

	if len(names) > 1 {
		fmt.Fprintf(&shared, "RELAY_PIPELINES=%s\n", strings.Join(names, ","))
	}

	return shared.String() + overrides.String()
}

// Report lists the status of every property. Its lines start with "#", so that the environment file
// stays valid if 2>&1 adds them to it.
func (r *Result) Report() string {
	var out strings.Builder
	line := func(text string) {
		if strings.ContainsFunc(text, isUnprintable) {
			text = strconv.Quote(text)
		}
		out.WriteString(strings.TrimSpace("# "+text) + "\n")
	}

	for _, s := range r.sets {
		line(s.title)
		listed := make(map[*property]bool)
		for _, st := range []status{translated, notNeeded, manual, unsupported} {
			for _, key := range s.keys("") {
				if p := s.byKey[key]; p.status == st && (p.name != "" || st == unsupported) && !listed[p] {
					listed[p] = true
					line(fmt.Sprintf("  %-11s  %s: %s", st, cmp.Or(p.name, key), p.detail))
				}
			}
		}

		line("")
	}

	for _, note := range r.notes {
		line("Note: " + note)
	}

	for _, problem := range r.problems {
		line("Problem: " + problem)
	}

	if r.Identical() {
		line("After the cutover, walrelay migrate mark adds recovery from a lost slot, the disk guard, retention and replay.")
		line("The records will be identical to Debezium's, without its context headers. Next: docs/migrate/from-debezium.md.")
	} else {
		line("The records would differ from Debezium's: resolve the unsupported properties and problems above.")
	}

	return out.String()
}

func isUnprintable(r rune) bool { return !unicode.IsGraphic(r) }
