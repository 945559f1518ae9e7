package postgres

import (
	"fmt"
	"iter"
	"regexp"
	"strings"
	"unicode"
)

// ShowSQL formats SQL for a message, so that an operator can paste it into psql. All SQL in errors, logs and
// reports goes through it.
//
// The result is an indented line of its own that ends with a semicolon. Without one, psql would leave the
// last statement unsent, and so keep a transaction and its locks open. Text after it starts a new line.
func ShowSQL(format string, args ...any) string {
	return "\n    " + strings.ReplaceAll(fmt.Sprintf(format, args...), "\n", `\n`) + ";\n"
}

var shownSQL = regexp.MustCompile(`\n    (\S.*;)(?:\n|$)`)

// IsShownSQL reports whether a line of a message is SQL from ShowSQL.
func IsShownSQL(line string) bool { return shownSQL.MatchString("\n" + line) }

// SplitSQL yields the parts of a message, and whether each is SQL from ShowSQL, which must not be wrapped.
// It trims the prose around SQL, and yields a message without SQL unchanged.
func SplitSQL(message string) iter.Seq2[string, bool] {
	return func(yield func(string, bool) bool) {
		matches := shownSQL.FindAllStringSubmatchIndex(message, -1)
		from := 0

		if matches == nil {
			yield(message, false)
			return
		}

		prose := func(text string) bool { return strings.TrimSpace(text) == "" || yield(strings.TrimSpace(text), false) }
		for _, m := range matches {
			if !prose(message[from:m[0]]) || !yield(message[m[2]:m[3]], true) {
				return
			}
			from = m[1]
		}

		prose(message[from:])
	}
}

// InlineSQL removes the line breaks of ShowSQL from a message, for output that has only one line.
func InlineSQL(message string) string { return inline(message, func(sql string) string { return sql }) }

func inline(message string, rewrite func(sql string) string) string {
	if !strings.Contains(message, "\n") {
		return message
	}

	var parts []string
	for part, isSQL := range SplitSQL(message) {
		if isSQL {
			part = rewrite(part)
		}
		parts = append(parts, part)
	}
	return strings.Join(parts, " ")
}

// ShowLiteral is Literal for ShowSQL. It escapes the characters that would not survive the trip through a terminal.
func ShowLiteral(text string) string {
	if !strings.ContainsFunc(text, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return Literal(text)
	}

	var out strings.Builder
	for _, r := range text {
		if !unicode.IsPrint(r) || r == '\'' || r == '\\' {
			fmt.Fprintf(&out, `\U%08x`, r)
		} else {
			out.WriteRune(r)
		}
	}

	return "E'" + out.String() + "'"
}
