package postgres

import (
	"net/url"
	"regexp"
	"strings"
)

var (
	keywordPair   = regexp.MustCompile(`(?s)([^\s=]+)\s*=\s*(?:'((?:[^'\\]|\\.)*)'|((?:[^\s\\]|\\.)*))`)
	keywordEscape = regexp.MustCompile(`(?s)\\(.)`)
)

// parameterValues returns the parameters of a normalised URL, or of a string of keywords.
func parameterValues(text string) map[string]string {
	values := make(map[string]string)
	if !scheme.MatchString(text) {
		for _, m := range keywordPair.FindAllStringSubmatch(text, -1) {
			values[m[1]] = keywordEscape.ReplaceAllString(m[2]+m[3], "$1")
		}
		return values
	}

	for pair := range strings.SplitSeq(urlQuery(text), "&") {
		name, value, _ := strings.Cut(pair, "=")
		values[name], _ = url.PathUnescape(value) // pgx rejects an invalid escape
	}

	return values
}

// urlQuery returns the parameters of a URL, whose password may contain a question mark.
func urlQuery(text string) string {
	_, at, _ := splitUser(scheme.ReplaceAllString(text, "")) // a normalised URL can be split
	_, query, _ := strings.Cut(at, "?")
	return query
}

// withParameter appends a parameter, which overrides any earlier one of that name.
func withParameter(text, name, value string) string {
	if !scheme.MatchString(text) {
		return text + " " + name + "='" + strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace(value) + "'"
	}

	separator := "&"
	if urlQuery(text) == "" {
		separator = "?"
	}
	return text + separator + name + "=" + strings.ReplaceAll(url.QueryEscape(value), "+", "%20")
}
