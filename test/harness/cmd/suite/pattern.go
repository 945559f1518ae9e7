package main

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// pattern is a value of -run. As in go test, a | separates alternatives, and a / the levels of each, unless they are
// in brackets or parentheses. TestA/x|TestB thus selects one subtest of TestA, and all of TestB. Nil selects everything.
type pattern []alternative

type alternative struct {
	test     *regexp.Regexp
	subtests []string // an expression for each further level
}

func parsePattern(text string) (p pattern, err error) {
	if text == "" {
		return nil, nil
	}

	for _, part := range splitExpression(text, '|') {
		levels := splitExpression(part, '/')
		for _, level := range levels {
			if _, err := regexp.Compile(level); err != nil {
				return nil, fmt.Errorf("-run: %w", err)
			}
		}
		p = append(p, alternative{test: regexp.MustCompile(levels[0]), subtests: levels[1:]})
	}
	return p, nil
}

// splitExpression splits a regular expression at each separator that is not escaped, in brackets or in parentheses.
func splitExpression(text string, separator byte) (parts []string) {
	var start, brackets, parentheses int
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '\\':
			i++
		case c == '[':
			brackets++
		case c == ']':
			brackets = max(0, brackets-1)
		case brackets > 0:
		case c == '(':
			parentheses++
		case c == ')':
			parentheses--
		case c == separator && parentheses == 0:
			parts = append(parts, text[start:i])
			start = i + 1
		}
	}
	return append(parts, text[start:])
}

// matches reports whether the pattern selects a test, or may select some of its subtests.
func (p pattern) matches(test string) bool {
	return p == nil || slices.ContainsFunc(p, func(a alternative) bool { return a.test.MatchString(test) })
}

// reaches reports whether a test or subtest that has run is more than a parent of those that the pattern asks for.
func (p pattern) reaches(name string) bool {
	test, _, _ := strings.Cut(name, "/")
	return p == nil || slices.ContainsFunc(p, func(a alternative) bool {
		return a.test.MatchString(test) && strings.Count(name, "/") >= len(a.subtests)
	})
}

// restrictedTo returns the value of -test.run that applies the pattern to these tests only.
func (p pattern) restrictedTo(tests []string) string {
	if p == nil {
		return exactly(tests)
	}

	var parts []string
	for _, a := range p {
		matching := slices.DeleteFunc(slices.Clone(tests), func(test string) bool { return !a.test.MatchString(test) })
		if len(matching) > 0 {
			parts = append(parts, strings.Join(append([]string{exactly(matching)}, a.subtests...), "/"))
		}
	}
	return strings.Join(parts, "|")
}

func exactly(tests []string) string { return "^(" + strings.Join(tests, "|") + ")$" }
