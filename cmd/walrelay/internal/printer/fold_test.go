package printer

import (
	"io"
	"os"
	"runtime"
	"strings"
	"testing"
)

func TestProblemsStayAListOnATerminal(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only on Linux is the master of a pseudoterminal a terminal by itself")
	}

	terminal, err := os.Open("/dev/ptmx")
	if err != nil {
		t.Fatal(err)
	}
	defer terminal.Close()

	word := strings.Repeat("x", 50)
	message := "2 problems:\n  " + word + " " + word + "\n  short"
	if got, want := FoldList(terminal, message), "2 problems:\n  "+word+"\n      "+word+"\n  short"; got != want {
		t.Errorf("on a terminal: got %q, want %q", got, want)
	}
	if got := FoldList(io.Discard, message); got != message {
		t.Errorf("in a pipe: got %q, want one line per problem", got)
	}
}
