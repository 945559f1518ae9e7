// Package rowstatus parses the settings that define a row's status, OUTBOX_PENDING and OUTBOX_PUBLISHED.
// Both the relay and the writers of an outbox use them.
package rowstatus

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// Column is a status column and its accepted values, of which there is at least one. Nil is NULL.
type Column struct {
	Name   string
	Values []*string
}

var (
	statusName = regexp.MustCompile(`(?i)stat(us|e)`)
	unsetFlag  = regexp.MustCompile(`(?i)^(false|f|no|n|0)$`)
)

// IsStage reports whether the condition appears to describe a row's stage, and not its publisher. A status, a flag that is
// not set yet and a column that is still NULL can all change after the row is published.
func (c Column) IsStage() bool {
	isSet := func(value *string) bool { return value != nil && !unsetFlag.MatchString(*value) }
	return statusName.MatchString(c.Name) || !slices.ContainsFunc(c.Values, isSet)
}

// Parse reads comma-separated column=value pairs. A column without a value is NULL, and a repeated
// column accepts any of its values. A value may be double-quoted, with inner quotes doubled. It must be
// if it resembles SQL.
func Parse(text string) (columns []Column, err error) {
	for _, part := range split(text) {
		name, value, _ := strings.Cut(part, "=")
		name = strings.TrimSpace(name)
		value = strings.TrimSpace(value)

		if name == "" {
			part = strings.TrimSpace(part)
			if part == "" {
				continue
			}
			return nil, fmt.Errorf("%q names no column: write column=value, separated by commas; a column without a value means NULL", part)
		}

		var v *string
		if quoted, ok := strings.CutPrefix(value, `"`); ok {
			quoted, ok = strings.CutSuffix(quoted, `"`)
			if !ok {
				return nil, fmt.Errorf("%s has no closing quote", value)
			}
			value = strings.ReplaceAll(quoted, `""`, `"`)
			v = &value
		} else if value != "" {
			if err := checkSpelling(name, value); err != nil {
				return nil, err
			}
			v = &value
		}

		if at := slices.IndexFunc(columns, func(c Column) bool { return c.Name == name }); at >= 0 {
			columns[at].Values = append(columns[at].Values, v)
		} else {
			columns = append(columns, Column{name, []*string{v}})
		}
	}
	return columns, nil
}

// split separates text at commas outside double quotes.
func split(text string) (parts []string) {
	quoted := false
	from := 0
	for i := range len(text) {
		switch text[i] {
		case '"':
			quoted = !quoted
		case ',':
			if !quoted {
				parts = append(parts, text[from:i])
				from = i + 1
			}
		}
	}
	return append(parts, text[from:])
}
