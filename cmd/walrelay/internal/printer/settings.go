package printer

import (
	"fmt"
	"io"
	"strings"

	"walrelay/config"
)

// Settings prints each setting's name and default, and below them its description.
func Settings(w io.Writer, settings []config.Setting) {
	for i, s := range settings {
		if i == 0 || s.Group != settings[i-1].Group {
			if i > 0 {
				fmt.Fprintln(w)
			}
			fmt.Fprintf(w, "# %s\n", s.Group)
		}

		switch {
		case s.Required:
			fmt.Fprintln(w, s.Name, "(required)")
		case s.Default != "":
			fmt.Fprintf(w, "%s (default: %s)\n", s.Name, s.Default)
		default:
			fmt.Fprintln(w, s.Name)
		}

		doc := s.Doc
		if s.Secret {
			doc += " " + s.Name + "_FILE reads it from a file."
		}
		Paragraph(w, strings.Repeat(" ", 4), doc)
	}
}
