// Package size parses and formats byte sizes.
package size

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// Bytes is a size, read and printed with a binary unit: 64MiB, 1GiB, 4096.
type Bytes int64

type unit struct {
	name string
	size Bytes
}

var units = []unit{{"TiB", 1 << 40}, {"GiB", 1 << 30}, {"MiB", 1 << 20}, {"KiB", 1 << 10}, {"B", 1}}

// form matches an integer with a binary unit, including the Kubernetes spelling (Mi). MB is
// rejected because it can mean either 1000² or 1024² bytes.
var form = regexp.MustCompile(`^(?i)(\d+)\s*(?:([KMGT])i)?B?$`)

// UnmarshalText reads a whole number with an optional unit (B, KiB, MiB, GiB, TiB), in any case.
func (b *Bytes) UnmarshalText(text []byte) error {
	parts := form.FindStringSubmatch(string(text))
	if parts == nil {
		return notSize(text)
	}

	factor := Bytes(1)
	for _, u := range units {
		if parts[2] != "" && strings.EqualFold(u.name[:1], parts[2]) {
			factor = u.size
		}
	}

	n, err := strconv.ParseInt(parts[1], 10, 64)
	if err != nil || n > int64((1<<62)/factor) {
		return notSize(text)
	}

	*b = Bytes(n) * factor
	return nil
}

func notSize(text []byte) error {
	return fmt.Errorf("%q is not a size: write a whole number of bytes, or one with a binary unit, such as 64MiB or 1GiB", text)
}

func (b Bytes) String() string {
	for _, u := range units {
		if b >= u.size && b%u.size == 0 {
			return strconv.FormatInt(int64(b/u.size), 10) + u.name
		}
	}
	return strconv.FormatInt(int64(b), 10) + "B"
}

// MarshalText is the inverse of UnmarshalText.
func (b Bytes) MarshalText() ([]byte, error) { return []byte(b.String()), nil }

// About formats a size for a message, rounded down: 1KiB, 12MiB.
func About(bytes uint64) string {
	u := largestUnit(float64(bytes))
	return fmt.Sprintf("%d%s", bytes/uint64(u.size), u.name)
}

// Rounded formats a size with at least two digits: 1.5 KiB, 12 MiB.
func Rounded(bytes float64) string {
	u := largestUnit(bytes)
	if bytes < 10*float64(u.size) {
		return u.format(bytes, 1)
	}
	return u.format(bytes, 0)
}

// Tenths formats a size with one decimal, in a unit up to MiB: 1.5 KiB, 12.0 MiB.
func Tenths(bytes float64) string { return largestUnit(min(bytes, 1<<20)).format(bytes, 1) }

func largestUnit(bytes float64) unit {
	for _, u := range units {
		if bytes >= float64(u.size) {
			return u
		}
	}
	return units[len(units)-1]
}

func (u unit) format(bytes float64, decimals int) string {
	if u.size == 1 {
		decimals = 0
	}
	return fmt.Sprintf("%.*f %s", decimals, bytes/float64(u.size), u.name)
}
