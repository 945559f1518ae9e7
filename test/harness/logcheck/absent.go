package logcheck

import (
	"encoding/json"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// Absent fails the test if the log has the message. See Count for its form.
func Absent(t testing.TB, log, message string) {
	t.Helper()
	if n := Count(t, log, message); n > 0 {
		t.Errorf("%d lines of the log have %q:\n%s", n, message, log)
	}
}

// Count returns the number of lines that have the message, which may be part of a log message or of an attribute's value.
// It must be written as in the product's source, without the log's keys and escapes. Count fails the test if no string
// of the product has it, because a check for its absence would always pass.
func Count(t testing.TB, log, message string) int {
	t.Helper()
	product, err := productStrings()
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(product, message) {
		t.Errorf("the product has no message %q: was it reworded?", message)
	}

	n := 0
	for line := range strings.Lines(log) {
		if strings.Contains(quoted.ReplaceAllStringFunc(line, unescape), message) {
			n++
		}
	}
	return n
}

var quoted = regexp.MustCompile(`"(?:[^"\\]|\\.)*"`)

// unescape resolves the escapes of a quoted string, which are Go's in a text log. It keeps the enclosing quotes.
func unescape(s string) string {
	text, err := strconv.Unquote(s)
	if err != nil && json.Unmarshal([]byte(s), &text) != nil {
		return s
	}
	return `"` + text + `"`
}
