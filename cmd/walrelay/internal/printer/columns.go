// Package printer formats the output of commands, and escapes database text for terminals.
package printer

import (
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"unicode/utf8"

	"walrelay/postgres"
)

// PrintColumns prints an aligned table and wraps long cells. widths has the maximum width of each
// column but the last, which takes the rest of the screen.
func PrintColumns(w io.Writer, lines [][]string, widths ...int) {
	for i := range widths {
		longest := 0
		for _, line := range lines {
			longest = max(longest, utf8.RuneCountInString(Escape(line[i])))
		}
		widths[i] = min(widths[i], longest)
	}

	left := Screen
	for _, width := range widths {
		left -= width + 2
	}

	for _, line := range lines {
		cells := make([][]string, len(line))
		height := 0
		for i, cell := range line {
			width := left
			if i < len(widths) {
				width = widths[i]
			}
			cells[i] = wrapLines(Escape(cell), width)
			height = max(height, len(cells[i]))
		}

		for row := range height {
			text := ""
			for i := range cells {
				piece := ""
				if row < len(cells[i]) {
					piece = cells[i][row]
				}
				if i < len(widths) {
					piece += strings.Repeat(" ", widths[i]+2-utf8.RuneCountInString(piece))
				}
				text += piece
			}

			fmt.Fprintln(w, strings.TrimRight(text, " "))
		}
	}
}

// Paragraph prints wrapped text with a hanging indent. A "# " prefix is repeated on every line.
func Paragraph(w io.Writer, prefix, text string) {
	var lines []string
	for part, isSQL := range postgres.SplitSQL(text) {
		if isSQL {
			lines = append(lines, Escape(part))
		} else {
			lines = append(lines, wrapLines(Escape(part), Screen-len(prefix))...)
		}
	}

	for i, line := range lines {
		if i > 0 && prefix != "# " {
			prefix = strings.Repeat(" ", len(prefix))
		}
		fmt.Fprintln(w, prefix+line)
	}
}

// wrapLines collapses whitespace and wraps text at width.
func wrapLines(text string, width int) (lines []string) {
	for text = strings.Join(strings.Fields(text), " "); text != "" || lines == nil; {
		lines = append(lines, cutLine(&text, width))
	}
	return lines
}

// Count formats a number with a noun: "1 problem", "3 problems".
func Count(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return fmt.Sprintf("%d %ss", n, what)
}

// Table aligns tab-separated rows. Without rows it prints nothing.
func Table(w io.Writer, header string, rows []string) error {
	if len(rows) == 0 {
		return nil
	}
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, header+"\n"+strings.Join(rows, "\n"))
	return table.Flush()
}
