package printer

import (
	"bytes"
	"fmt"
	"io"
	"regexp"
	"strconv"
	"strings"
	"unicode"

	"walrelay/internal/plain"
)

// Escape renders database text for one line of a terminal, with unprintable characters as escapes.
func Escape(text string) string {
	if !strings.ContainsFunc(text, func(r rune) bool { return r < ' ' || r > '~' }) {
		return text
	}

	var out strings.Builder
	for _, r := range text {
		if unicode.IsPrint(r) {
			out.WriteRune(r)
		} else {
			out.WriteString(strings.Trim(strconv.QuoteRune(r), "'"))
		}
	}
	return out.String()
}

// controls matches control characters other than tab and newline, and bidirectional overrides.
var controls = regexp.MustCompile(`[\x00-\x08\x0b-\x1f\x7f-\x{9f}\x{202a}-\x{202e}\x{2066}-\x{2069}]`)

// EscapingWriter keeps control characters from the terminal, whichever message they appear in. It
// writes them as \uXXXX, so JSON output still decodes to the original text.
type EscapingWriter struct{ Raw io.Writer }

func (w EscapingWriter) Write(p []byte) (int, error) {
	if !bytes.ContainsFunc(p, func(r rune) bool { return r > '~' || (r < ' ' && r != '\n') }) {
		return w.Raw.Write(p) // the regular expression would take most of the time of a long list
	}

	escaped := controls.ReplaceAllFunc(p, func(c []byte) []byte { return fmt.Appendf(nil, `\u%04x`, []rune(string(c))[0]) })
	if _, err := w.Raw.Write(escaped); err != nil {
		return 0, err
	}
	return len(p), nil
}

// ShellWord quotes database text for a command that the user will paste. Unprintable characters
// need the $'…' form to survive the trip through the terminal.
func ShellWord(text string) string {
	if Escape(text) == text {
		return plain.QuoteWord(text)
	}

	var out strings.Builder
	for _, b := range []byte(text) {
		if b < ' ' || b > '~' || b == '\'' || b == '\\' {
			fmt.Fprintf(&out, `\%03o`, b)
		} else {
			out.WriteByte(b)
		}
	}

	return "$'" + out.String() + "'"
}

// Word quotes an id if it is empty or contains spaces or unprintable characters.
func Word(id string) string {
	if id == "" || strings.ContainsFunc(id, func(c rune) bool { return c == ' ' || !unicode.IsPrint(c) }) {
		return strconv.Quote(id)
	}
	return id
}
