package printer

import (
	"io"
	"os"
	"strings"
	"unicode/utf8"

	"golang.org/x/term"

	"walrelay/postgres"
)

// Screen is the maximum line width, and the assumed width of a terminal.
const Screen = 80

// IsTerminal reports whether stream is interactive.
func IsTerminal(stream any) bool { return term.IsTerminal(descriptor(stream)) }

// Columns returns the width of the terminal, or 0 if stream is not one.
func Columns(stream any) int {
	width, _, err := term.GetSize(descriptor(stream))
	if err != nil {
		return 0
	}
	return width
}

// descriptor returns the file descriptor of stream, or -1 if it is not a file.
func descriptor(stream any) int {
	switch s := stream.(type) {
	case EscapingWriter:
		return descriptor(s.Raw)
	case *os.File:
		return int(s.Fd())
	}
	return -1
}

// Fold wraps text that starts in column at, and indents continuation lines. Output to a pipe or
// file stays on one line for grep, except that SQL always has a line of its own.
func Fold(to io.Writer, text string, at, indent int) string {
	var lines []string
	for part, isSQL := range postgres.SplitSQL(text) {
		if !isSQL {
			part = foldProse(to, part, at, indent)
		}
		lines = append(lines, part)
		at = indent
	}
	return strings.Join(lines, "\n"+strings.Repeat(" ", indent))
}

func foldProse(to io.Writer, text string, at, indent int) string {
	if !IsTerminal(to) {
		return text
	}

	var lines []string
	rest := strings.Join(strings.Fields(text), " ")
	for width := Screen - at; rest != ""; width = Screen - indent {
		word, _, _ := strings.Cut(rest, " ")
		lines = append(lines, cutLine(&rest, max(width, utf8.RuneCountInString(word)))) // a long path or URL stays whole
	}
	return strings.Join(lines, "\n"+strings.Repeat(" ", indent))
}

// FoldList wraps the indented lines of a message with a hanging indent. A terminal would wrap them at
// its left edge, which makes a list of long problems look like one paragraph.
func FoldList(to io.Writer, message string) string {
	var lines []string
	afterSQL := false
	for line := range strings.SplitSeq(message, "\n") {
		item, indented := strings.CutPrefix(line, "  ")
		isSQL := postgres.IsShownSQL(line)
		if indented && !isSQL {
			line = "  " + Fold(to, item, 2, 6)
		}
		if line != "" || !afterSQL {
			lines = append(lines, strings.TrimRight(line, " "))
		}
		afterSQL = isSQL
	}
	return strings.Join(lines, "\n")
}
