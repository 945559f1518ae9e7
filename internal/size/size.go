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

var units = []struct {
	name string
	size Bytes
}{{"TiB", 1 << 40}, {"GiB", 1 << 30}, {"MiB", 1 << 20}, {"KiB", 1 << 10}, {"B", 1}}

// form matches an integer with a binary unit, including the Kubernetes spelling (Mi). MB is
// rejected because it can mean either 1000² or 1024² bytes.
var form = regexp.MustCompile(`^(?i)(\d+)\s*(?:([KMGT])i)?B?$`)

// UnmarshalText reads a whole number with an optional unit (B, KiB, MiB, GiB, TiB), in any case.
func (b *Bytes) UnmarshalText(text []byte) error {
	parts := form.FindStringSubmatch(string(text))
	if parts == nil {
		return notSize(text)
	}

	unit := Bytes(1)
	for _, u := range units {
		if parts[2] != "" && strings.EqualFold(u.name[:1], parts[2]) {
			unit = u.size
		}
	}

	n, err := strconv.ParseInt(parts[1], 10, 64)
	if err != nil || n > int64((1<<62)/unit) {
		return notSize(text)
	}

	*b = Bytes(n) * unit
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

// About formats a size in the largest unit that fits, rounded down.
func About(bytes uint64) string {
	for _, u := range units {
		if bytes >= uint64(u.size) {
			return strconv.FormatUint(bytes/uint64(u.size), 10) + u.name
		}
	}
	return "0B"
}
