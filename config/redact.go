package config

import (
	"fmt"
	"slices"
	"strings"
)

// redactPasswords replaces errors that quote a value containing "@". A URL pasted into the wrong
// variable may include a password.
func redactPasswords(problems Problems, vars map[string]string) Problems {
	for _, s := range Settings() {
		at := strings.LastIndex(vars[s.Name], "@")
		if at < 0 || s.Secret { // errors about secrets never quote them
			continue
		}

		for i, p := range problems {
			if name, rest, _ := strings.Cut(p.Error(), ":"); name == s.Name && quotesPartOf(rest, vars[s.Name][:at]) {
				problems[i] = fmt.Errorf("%s: invalid value, not shown because it may contain a password before the @: %s", s.Name, s.Doc)
			}
		}
	}
	return problems
}

// quotesPartOf reports whether text contains any token of value. Parsers may quote only a part.
func quotesPartOf(text, value string) bool {
	pieces := strings.FieldsFunc(value, func(r rune) bool { return strings.ContainsRune("/:,;=. ", r) })
	return slices.ContainsFunc(pieces, func(piece string) bool { return strings.Contains(text, piece) })
}
