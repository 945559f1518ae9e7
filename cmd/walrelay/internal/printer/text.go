package printer

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"
	"time"
	"unicode/utf8"

	"walrelay/postgres"
)

// JSON prints one object per line.
func JSON[T any](w io.Writer, all []T) error {
	enc := json.NewEncoder(w)
	enc.SetEscapeHTML(false)

	for _, one := range all {
		if err := enc.Encode(one); err != nil {
			return err
		}
	}
	return nil
}

// Dash returns text, or a dash if it is empty.
func Dash(text string) string { return cmp.Or(text, "-") }

// Clip escapes text and truncates it to n characters.
func Clip(text string, n int) string {
	runes := []rune(Escape(text))
	if len(runes) <= n {
		return string(runes)
	}
	return string(runes[:n-1]) + "…"
}

// Ago formats the approximate time since then.
func Ago(then, now time.Time) string {
	switch d := now.Sub(then); {
	case d < time.Minute:
		return "just now"
	case d < time.Hour:
		return fmt.Sprintf("%d min ago", d/time.Minute)
	case d < 48*time.Hour:
		return fmt.Sprintf("%d h ago", d/time.Hour)
	default:
		return fmt.Sprintf("%d days ago", d/(24*time.Hour))
	}
}

// FieldWriter prints labelled values, wrapped to the right of the label.
type FieldWriter struct{ W io.Writer }

// NameWidth is the width of a FieldWriter's labels.
const NameWidth = 10

func (w FieldWriter) Line(name, format string, args ...any) {
	for part, isSQL := range postgres.SplitSQL(fmt.Sprintf(format, args...)) {
		rest := Escape(strings.ReplaceAll(part, "\n", " "))
		width := Screen - NameWidth
		if isSQL {
			width = len(rest)
		}

		for first := true; first || rest != ""; first = false {
			fmt.Fprintf(w.W, "%-*s%s\n", NameWidth, name, cutLine(&rest, width))
			name = ""
		}
	}
}

// Advice prints what to do. A command with a comment that is too long for one line can still be pasted into a shell.
func (w FieldWriter) Advice(text string) {
	command, comment, hasComment := strings.Cut(text, "  # ")
	fits := utf8.RuneCountInString("→ "+text) <= Screen-NameWidth
	if fits || !hasComment || !strings.HasPrefix(command, "walrelay ") {
		w.Line("", "→ %s", text)
		return
	}

	fmt.Fprintf(w.W, "%*s→ %s\n", NameWidth, "", Escape(command))
	for rest := Escape(comment); rest != ""; {
		w.Line("", "  # %s", cutLine(&rest, Screen-NameWidth-len("  # ")))
	}
}

// cutLine removes and returns up to width characters of text, breaking at a space if possible.
func cutLine(text *string, width int) string {
	if utf8.RuneCountInString(*text) <= width {
		line := *text
		*text = ""
		return line
	}

	end := 0
	for range width { // a conversion to runes would lengthen invalid UTF-8
		_, size := utf8.DecodeRuneInString((*text)[end:])
		end += size
	}

	if space := strings.LastIndexByte((*text)[:end+1], ' '); space > 0 {
		line := (*text)[:space]
		*text = (*text)[space+1:]
		return line
	}

	line := (*text)[:end]
	*text = (*text)[end:]
	return line
}

// IndentedJSON prints one value for people and scripts.
func IndentedJSON(w io.Writer, value any) error {
	enc := json.NewEncoder(w)
	enc.SetEscapeHTML(false)
	enc.SetIndent("", "  ")
	return enc.Encode(value)
}

// MinuteLayout formats a time in a table.
const MinuteLayout = "2006-01-02 15:04"

// WantsColor reports whether w is a terminal that should get colored output.
func WantsColor(w io.Writer) bool {
	return IsTerminal(w) && os.Getenv("NO_COLOR") == "" && !strings.EqualFold(os.Getenv("TERM"), "dumb")
}
