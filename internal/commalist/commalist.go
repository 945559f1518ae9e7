// Package commalist reads and prints comma-separated lists.
package commalist

import (
	"fmt"
	"strings"
)

// Split returns the entries that are not empty, without surrounding whitespace.
func Split(list string) (entries []string) {
	for entry := range strings.SplitSeq(list, ",") {
		entry = strings.TrimSpace(entry)
		if entry != "" {
			entries = append(entries, entry)
		}
	}
	return entries
}

// Join lists the first most names, and counts the rest: "a, b and 3 more".
func Join(names []string, most int) string {
	if len(names) <= most {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
}
