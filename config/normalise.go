package config

import (
	"fmt"
	"math"
	"reflect"
	"strconv"
	"strings"
	"time"

	"github.com/caarlos0/env/v11"

	"walrelay/internal/plain"
	"walrelay/internal/size"
	"walrelay/sink/auth"
)

// Variables returns the normalised names and values of an environment, as Load reads them, without defaults or validation.
func Variables(environ []string) map[string]string {
	known := make(map[string]Setting)
	for _, s := range Settings() {
		known[s.Name] = s
	}

	raw := env.ToMap(environ)
	vars := make(map[string]string)
	for name, value := range raw {
		// A byte-order mark in an env file becomes part of the first name.
		if bare := plain.Value(name); bare == name || raw[bare] == "" {
			vars[bare] = known[bare].normalise(value)
		}
	}

	return vars
}

// normalise strips surrounding whitespace and quotes, except from passwords, and applies the case
// and size tags.
func (s Setting) normalise(value string) string {
	if s.kind == reflect.TypeFor[auth.Secret]() {
		return plain.Password(value)
	}

	value = plain.Value(value)
	var n size.Bytes
	if s.isSize && n.UnmarshalText([]byte(value)) == nil && n <= math.MaxInt32 {
		return strconv.FormatInt(int64(n), 10)
	}

	switch s.letterCase {
	case "lower":
		return strings.ToLower(value)
	case "upper":
		return strings.ToUpper(value)
	}

	return value
}

var (
	boolType     = reflect.TypeFor[bool]()
	durationType = reflect.TypeFor[time.Duration]()
)

// parsers accept more spellings than the standard library does.
var parsers = map[reflect.Type]env.ParserFunc{
	boolType:                             parseBool,
	durationType:                         parseDuration,
	reflect.TypeFor[[]string]():          parseList,
	reflect.TypeFor[map[string]string](): parsePairs,
}

func parseBool(text string) (any, error) {
	text = strings.ToLower(text)
	switch text {
	case "yes", "on":
		return true, nil
	case "no", "off":
		return false, nil
	}
	return strconv.ParseBool(text)
}

// spellings removes spaces and converts the units "min" and "sec" to Go's.
var spellings = strings.NewReplacer(" ", "", "min", "m", "sec", "s")

// parseDuration extends time.ParseDuration with days.
func parseDuration(text string) (any, error) {
	text = spellings.Replace(strings.ToLower(text))
	if days, rest, found := strings.Cut(text, "d"); found {
		n, err := strconv.ParseUint(days, 10, 16)
		if err != nil {
			return nil, err
		}
		text = strconv.FormatUint(24*n, 10) + "h" + rest
	}
	return time.ParseDuration(text)
}

func parseList(text string) (any, error) {
	all := splitList(text)
	if len(all) == 0 {
		return nil, fmt.Errorf("%q is an empty list", text)
	}
	return all, nil
}

// splitList splits at commas and drops empty items.
func splitList(text string) (all []string) {
	for item := range strings.SplitSeq(text, ",") {
		item = plain.Value(item)
		if item != "" {
			all = append(all, item)
		}
	}
	return all
}

func parsePairs(text string) (any, error) {
	pairs := make(map[string]string)
	for _, item := range splitList(text) {
		name, value, found := strings.Cut(item, "=")
		if !found {
			return nil, fmt.Errorf("%q is not a pair: write name=value,name=value", item)
		}
		pairs[plain.Value(name)] = plain.Value(value)
	}
	return pairs, nil
}
