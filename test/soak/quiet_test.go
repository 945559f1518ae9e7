package soak

import (
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
)

// finding is a result of walrelay doctor --json.
type finding struct{ Pipeline, Check, Status, Text string }

// expectedWarnings lists the checks of doctor that may warn in a healthy system.
var expectedWarnings = []string{
	"version", // the installed PostgreSQL may have known bugs
}

func (f finding) unexpected() bool {
	return f.Status == "fail" || f.Status == "warn" && !slices.Contains(expectedWarnings, f.Check)
}

// The errors that a relay or doctor has caused. PostgreSQL's log_line_prefix names the role. Kafka often does not name the
// client, so every error of a request counts, together with the first line of its exception.
var (
	postgresError = regexp.MustCompile(`(?m)^.* ` + relayRole + `@\S* (WARNING|ERROR|FATAL|PANIC): .*`)
	kafkaError    = regexp.MustCompile(`(?m)^.*(request-handler\S* ERROR | ERROR .*clientId=walrelay).*(\n[a-z].*)?`)
)

// expectedError is logged by an overloaded broker that receives a transaction's second batch for a partition without
// having accepted the first. The client sends both again.
const expectedError = "Expected sequence 0 for transactions v2"

// serverLog is the log of a PostgreSQL server or a broker.
type serverLog struct {
	path   string
	errors *regexp.Regexp
	offset int // of the first line that has not been read
}

// newErrors returns the errors that have been logged since the last call.
func (l *serverLog) newErrors() ([]string, error) {
	text, err := os.ReadFile(l.path)
	if err != nil {
		return nil, err
	}
	lines := string(text[l.offset:])
	lines = lines[:strings.LastIndexByte(lines, '\n')+1]
	l.offset += len(lines)
	return slices.DeleteFunc(l.errors.FindAllString(lines, -1), func(e string) bool { return strings.Contains(e, expectedError) }), nil
}

// skipLogs ignores what the servers have logged during a fault.
func (s *soak) skipLogs() {
	for _, l := range s.serverLogs {
		_, err := l.newErrors()
		s.must(err)
	}
}

// verifyLogs reports the errors that the relays and doctor have caused since the last fault healed.
func (s *soak) verifyLogs(after string) {
	for _, l := range s.serverLogs {
		lines, err := l.newErrors()
		s.must(err)
		for _, line := range lines {
			s.violated("server log after "+after, fmt.Sprintf("%s: %.500s", l.path, line))
		}
	}
}

// verifyDoctor reports the unexpected warnings of doctor in a healthy system.
func (s *soak) verifyDoctor(after string) {
	out, err := s.walrelay("doctor", "--json")
	fmt.Fprintf(s.doctorLog, "after %s:\n%s\n", after, out)
	var report struct{ Findings []finding }
	if json.Unmarshal(out, &report) != nil || len(report.Findings) == 0 {
		s.violated("doctor after "+after, fmt.Sprint("no findings: ", err))
	}

	for _, f := range report.Findings {
		if f.unexpected() {
			s.violated("doctor after "+after, fmt.Sprintf("%+v", f))
		}
	}
}
