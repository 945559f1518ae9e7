package rowstatus

import (
	"fmt"
	"reflect"
	"regexp"
	"strings"
)

// These patterns match an unquoted value that was probably meant as SQL.
var (
	sqlString   = regexp.MustCompile(`^(?:[EeNn]?'((?:[^']|'')*)'(?:::[\w. ]+)?|‘([^’]*)’|“([^”]*)”)$`)
	sqlNull     = regexp.MustCompile(`(?i)^null(::[\w. ]+)?$`)
	sqlFragment = regexp.MustCompile(`(?i)^['‘“]|\s(and|or)\s+\S+(\s*[=<>!]|\s+is\s)`)
)

func resemblesSQL(value string) bool {
	return sqlString.MatchString(value) || sqlNull.MatchString(value) || sqlFragment.MatchString(value)
}

// checkSpelling refuses a value that resembles SQL. It cannot be read as SQL, because earlier releases
// took it literally, so rows that wait may hold the quotes.
func checkSpelling(name, value string) error {
	if !resemblesSQL(value) {
		return nil
	}

	meant := "separate column=value pairs with commas, and put a value that contains a comma in double quotes"
	if m := sqlString.FindStringSubmatch(value); m != nil {
		text := strings.ReplaceAll(m[1], "''", "'") + m[2] + m[3]
		meant = fmt.Sprintf("write %s for the value without quotes", Format(name, text))
	} else if sqlNull.MatchString(value) {
		meant = fmt.Sprintf("write only %s for NULL", name)
	}

	return fmt.Errorf("%s=%s is spelled as in SQL: %s; or write %s if the column holds exactly that text (in a shell, put a backslash before each quote)",
		name, value, meant, Format(name, value))
}

// Format returns the pair that Parse reads as this column and value.
func Format(column, value string) string {
	if value == "" || strings.ContainsAny(value, `,"`) || strings.TrimSpace(value) != value || resemblesSQL(value) {
		value = `"` + strings.ReplaceAll(value, `"`, `""`) + `"`
	}
	return column + "=" + value
}

// Respell quotes the values that Parse would refuse, so that a setting which an earlier release has stored keeps its meaning.
func Respell(text string) string {
	parts := split(text)
	for i, part := range parts {
		name, value, _ := strings.Cut(part, "=")
		value = strings.TrimSpace(value)
		if !strings.HasPrefix(value, `"`) && resemblesSQL(value) {
			parts[i] = Format(name, value)
		}
	}
	return strings.Join(parts, ",")
}

// Equal reports whether two settings, which may be stored ones, differ at most in their spelling.
func Equal(a, b string) bool {
	first, errFirst := Parse(Respell(a))
	second, errSecond := Parse(Respell(b))
	if errFirst != nil || errSecond != nil {
		return a == b
	}
	return reflect.DeepEqual(first, second)
}
