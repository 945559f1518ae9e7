package harness

import (
	"os"
	"strconv"
	"strings"
	"testing"
)

// Statement is a SQL statement from the server log.
type Statement struct {
	At   float64 // Unix time in seconds
	Text string
}

// Statements returns an application's logged statements in order. The server needs
// log_statement=all and log_line_prefix='%n %a|'.
func (s *Server) Statements(t testing.TB, application string) []Statement {
	t.Helper()
	text, err := os.ReadFile(s.Control().LogPath())
	if err != nil {
		t.Fatal(err)
	}

	var all []Statement
	for line := range strings.Lines(string(text)) {
		at, rest, found := strings.Cut(line, " "+application+"|LOG:  ")
		if !found || !strings.HasPrefix(rest, "statement:") && !strings.HasPrefix(rest, "execute ") {
			continue
		}
		seconds, err := strconv.ParseFloat(at, 64)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, Statement{seconds, rest})
	}
	return all
}
