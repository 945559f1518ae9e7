package docs

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// variableLines matches lines, with their continuations, that depend on timing or on the test's servers.
var variableLines = regexp.MustCompile(`(?m)^(latency|error|action +The slot has been lagging|\w+ +clock) .*\n( +.*\n)*|^time=.*"kafka reachable"\n`)

// variableValues matches the values that differ between runs.
var variableValues = regexp.MustCompile(strings.Join([]string{
	`\d{4}-\d\d-\d\d[T ]\d\d:\d\d(:\d\d(\.\d+)?)?(Z|[+-]\d\d(:\d\d)?)?`, // time
	`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`,                         // UUID
	`\b[0-9A-Fa-f]+(/[0-9A-Fa-f]+){1,2}\b`,                              // LSN or position
	`\b[\d.]+ ?(B|[KMG]iB|bytes)\b( and \w+s\b)?`,                       // size, or slot lag
	`\b(\d+m)?[\d.]+ ?(ms|µs|s)\b|just now|at once|\d+ min ago`,         // duration
	`(–|[\d.,]+) events/s`,
	`(partition|offset|pid)[ =]\d+`,
	`version=\S+`,
	`cannot be reached: .*?: check `, // the network error
}, "|"))

func normalise(output string) string {
	return strings.Join(strings.Fields(variableValues.ReplaceAllString(strings.Join(strings.Fields(output), " "), "#")), " ")
}

var (
	versionWarning = regexp.MustCompile(`(?m)^warn  version .*\n.*upgrade to PostgreSQL \S+ or later\n`)
	versionNote    = regexp.MustCompile(`(?m)^(ok +version +)note: (PostgreSQL \S+) has known bugs.*\n`)
)

// onCurrentVersion returns what doctor would print if the test server had the latest minor version.
func onCurrentVersion(output string) string {
	warnings := len(versionWarning.FindAllString(output, -1))
	output = versionNote.ReplaceAllString(versionWarning.ReplaceAllString(output, ""), "$1$2\n")
	return regexp.MustCompile(fmt.Sprintf(`No failures, %d warnings?`, warnings)).ReplaceAllString(output, "No failures, 0 warnings")
}

var digits = regexp.MustCompile(`\d+`)

// showsOutput reports whether a page's block is the program's output, apart from variable parts and
// line breaks. In an excerpt, each line must occur in the output, with any numbers, and "…" marks an omission.
func showsOutput(block, output string, excerpt bool) bool {
	block = variableLines.ReplaceAllString(block, "")
	output = variableLines.ReplaceAllString(output, "")
	if !excerpt {
		return normalise(block) == normalise(output)
	}
	output = digits.ReplaceAllString(normalise(output), "#")
	return block != "" && !slices.ContainsFunc(strings.Split(block, "\n"), func(line string) bool {
		return line != "…" && !strings.Contains(output, digits.ReplaceAllString(normalise(line), "#"))
	})
}

func TestShowsOutput(t *testing.T) {
	const output = "backlog   25 rows, the oldest for 1m3s\nslot      walrelay: lag 1.5 KiB\n"
	for _, c := range []struct {
		block         string
		excerpt, want bool
	}{
		{"backlog 25 rows, the oldest\n  for 4s\nslot walrelay: lag 0 B\n", false, true},
		{"backlog 24 rows, the oldest for 4s\nslot walrelay: lag 0 B\n", false, false},
		{"slot walrelay: lag 0 B\n", false, false},
		{"…\nslot walrelay: lag 0 B\n", true, true},
		{"slot walrelay: delay 0 B\n", true, false},
		{"", true, false},
	} {
		if got := showsOutput(c.block, output, c.excerpt); got != c.want {
			t.Errorf("%q, excerpt %t: got %t", c.block, c.excerpt, got)
		}
	}
}
