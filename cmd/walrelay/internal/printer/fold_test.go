package printer

import (
	"io"
	"os"
	"runtime"
	"strings"
	"testing"
)

func openTerminal(t *testing.T) *os.File {
	if runtime.GOOS != "linux" {
		t.Skip("only on Linux is the master of a pseudoterminal a terminal by itself")
	}

	terminal, err := os.Open("/dev/ptmx")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { terminal.Close() })
	return terminal
}

func TestFoldKeepsWordsWhole(t *testing.T) {
	terminal := openTerminal(t)
	long := strings.Repeat("x", 90)
	invalid := strings.Repeat("\xff", 8)
	for text, want := range map[string]string{
		"":                  "",
		" äbcd  äbcde f":    "äbcd äbcde\n  f",
		"abcde abcde":       "abcde\n  abcde",
		long + " a " + long: long + "\n  a\n  " + long,
		invalid + " a b":    invalid + " a\n  b",
	} {
		if got := Fold(terminal, text, Screen-10, 2); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

func TestProblemsStayAListOnATerminal(t *testing.T) {
	terminal := openTerminal(t)
	word := strings.Repeat("x", 50)
	message := "2 problems:\n  " + word + " " + word + "\n  short"
	if got, want := FoldList(terminal, message), "2 problems:\n  "+word+"\n      "+word+"\n  short"; got != want {
		t.Errorf("on a terminal: got %q, want %q", got, want)
	}
	if got := FoldList(io.Discard, message); got != message {
		t.Errorf("in a pipe: got %q, want one line per problem", got)
	}
}
