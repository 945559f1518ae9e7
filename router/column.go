package router

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/internal/commalist"
	"walrelay/internal/spelling"
	"walrelay/outbox"
)

// columns lists the additional columns that the settings refer to, in the order of Event.Columns.
type columns []columnRef

// columnRef is a setting's reference to a column, or to a field of a JSON column.
type columnRef struct {
	name     string
	setting  string // the first setting that refers to it
	optional bool   // the table need not have it
}

// require registers a required column and returns its index.
func (c *columns) require(name, setting string) (int, error) {
	if slices.Contains(strings.Split(name, "."), "") {
		return 0, fmt.Errorf("%s: %s is not a column reference: use column, or column.field for a value inside JSON", setting, clip(name))
	}

	at := c.addOptional(name, setting)
	(*c)[at].optional = false
	return at, nil
}

// addOptional registers a column that the table need not have, and returns its index.
func (c *columns) addOptional(name, setting string) int {
	if i := slices.IndexFunc(*c, func(a columnRef) bool { return a.name == name }); i >= 0 {
		return i
	}

	*c = append(*c, columnRef{name: name, setting: setting, optional: true})
	return len(*c) - 1
}

// Columns returns the columns that Route expects in Event.Columns, in order. A name is a column, or
// column.field.field for a value inside a JSON column, or outbox.WithDefinitions.
func (r *Router) Columns() []string {
	names := make([]string, len(r.columns))
	for i, a := range r.columns {
		names[i] = a.name
	}
	return names
}

// Missing returns the error to report if the table lacks one of Columns. It returns nil for an
// optional column, which is then read as NULL.
func (r *Router) Missing(name string) error {
	for _, a := range r.columns {
		if a.name == name && !a.optional {
			return fmt.Errorf("%s names the column %s, which the table does not have: %w", a.setting, clip(name), a.correction())
		}
	}
	return nil
}

// correction tells the user how to correct the name of a missing column.
func (c columnRef) correction() error {
	const maxTypoDistance = 2

	if c.setting == "ROUTER_TOPIC" {
		if near, distance := spelling.Nearest(strings.ToLower(c.name), builtInPlaceholders); distance <= maxTypoDistance {
			return spelling.Suggestion("{" + near + "}")
		}
	}
	return errors.New("correct the name (it is case-sensitive)")
}

// check rejects an event that lacks required columns, because it would be misrouted.
func (c columns) check(ev *outbox.Event) error {
	for i := len(ev.Columns); i < len(c); i++ {
		if !c[i].optional {
			return unroutable("%s needs the column %s, which was not read with the event", c[i].setting, clip(c[i].name))
		}
	}
	return nil
}

// field is an entry of ROUTER_HEADERS or ROUTER_ENVELOPE: a name and a template for its value.
type field struct {
	name  string
	parts template
}

// parseFields parses comma-separated name=template entries. A bare name means name={name}.
func parseFields(s, setting string, cols *columns) ([]field, []error) {
	var fields []field
	var errs []error
	for _, entry := range commalist.Split(s) {
		name, value, found := strings.Cut(entry, "=")
		name = strings.TrimSpace(name)
		value = strings.TrimSpace(value)
		if !found {
			value = "{" + name + "}"
		}
		if name == "" || !found && strings.ContainsAny(name, "{}") {
			errs = append(errs, fmt.Errorf("%s: entry %s has no name: use name={column}, name=text or a column name", setting, clip(entry)))
			continue
		}

		parts, err := parseParts(value, setting, func(inside string) (part, error) {
			at, err := cols.require(inside, setting)
			return part{name: placeholder(inside), column: 1 + at}, err
		})
		if err != nil {
			errs = append(errs, err)
			continue
		}

		for _, f := range fields {
			if f.name == name {
				errs = append(errs, fmt.Errorf("%s has %s twice: keep one of them", setting, clip(name)))
			}
		}
		fields = append(fields, field{name, parts})
	}
	return fields, errs
}

// column returns the typed value if the template is exactly one column.
func (f *field) column(ev *outbox.Event) (v outbox.Value, alone bool) {
	if len(f.parts) != 1 || f.parts[0].column == 0 {
		return outbox.Value{}, false
	}
	return ev.Columns[f.parts[0].column-1], true
}

// appendText renders the template. It returns false if one of the columns is NULL.
func (f *field) appendText(dst []byte, ev *outbox.Event) ([]byte, bool) {
	for _, p := range f.parts {
		if p.column == 0 {
			dst = append(dst, p.text...)
			continue
		}

		text := ev.Columns[p.column-1].Text
		if text == nil {
			return dst, false
		}
		dst = append(dst, text...)
	}
	return dst, true
}

// addFields adds a header for each field that has a value.
func (rec *Record) addFields(fields []field, ev *outbox.Event) {
	for i := range fields {
		start := len(rec.buf)
		var ok bool
		rec.buf, ok = fields[i].appendText(rec.buf, ev)
		if ok {
			rec.add(fields[i].name, rec.since(start))
		}
	}
}

// overrides holds the 1-based indexes of the ROUTER_PARTITION and ROUTER_TIMESTAMP columns in
// Event.Columns, or 0 if unset.
type overrides struct {
	partition, timestamp int
	utc                  bool // ignore Event.Zone, as Debezium does
}

func parseOverrides(cfg *Config, cols *columns) (p overrides, errs []error) {
	p.utc = cfg.Format == formatDebezium
	for _, c := range []struct {
		setting, name string
		at            *int
	}{{"ROUTER_PARTITION", cfg.Partition, &p.partition}, {"ROUTER_TIMESTAMP", cfg.Timestamp, &p.timestamp}} {
		if c.name == "" {
			continue
		}

		at, err := cols.require(c.name, c.setting)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		*c.at = 1 + at
	}
	return p, errs
}

// applyOverrides sets the record's partition and timestamp from the columns that are not NULL.
func (o overrides) applyOverrides(rec *Record, ev *outbox.Event) error {
	if o.partition > 0 {
		if text := ev.Columns[o.partition-1].Text; text != nil {
			n, err := strconv.ParseInt(string(text), 10, 32)
			if err != nil || n < 0 {
				return unroutable("ROUTER_PARTITION: %s is not a partition number: use a non-negative integer, or NULL to partition by key", clip(string(text)))
			}
			rec.Partition = int32(n)
			rec.Placed = true
		}
	}

	if o.timestamp > 0 {
		if v := ev.Columns[o.timestamp-1]; v.Text != nil {
			zone := ev.Zone
			if o.utc || zone == nil {
				zone = time.UTC
			}

			at, err := recordTime(v, zone)
			if err != nil {
				return unroutable("ROUTER_TIMESTAMP: %v", err)
			}
			rec.Timestamp = at
		}
	}

	return nil
}

// maxTimestamp is the end of the year 9999 in Unix milliseconds. A larger value is probably in
// microseconds.
const maxTimestamp = 253_402_300_799_999

// recordTime parses a record timestamp from a date, a timestamp or Unix milliseconds. zone applies to
// the types date and timestamp without time zone.
func recordTime(v outbox.Value, zone *time.Location) (time.Time, error) {
	switch v.Type {
	case pgtype.Int8OID, pgtype.Int4OID, pgtype.NumericOID:
		ms, err := strconv.ParseInt(string(v.Text), 10, 64)
		if err != nil || ms < 0 || ms > maxTimestamp {
			return time.Time{}, fmt.Errorf("%s is not a valid time in milliseconds since 1970", clip(string(v.Text)))
		}
		return time.UnixMilli(ms), nil
	}

	at, ok := parseTime(v.Text)
	if v.Type == pgtype.TimestampOID || v.Type == pgtype.DateOID {
		at = time.Date(at.Year(), at.Month(), at.Day(), at.Hour(), at.Minute(), at.Second(), at.Nanosecond(), zone)
	}
	if !ok || at.Before(time.UnixMilli(0)) {
		return time.Time{}, fmt.Errorf("%s is not a valid time for a record: use a timestamp in 1970 or later", clip(string(v.Text)))
	}

	return at, nil
}

// columns appends an unambiguous encoding of the template's column values, for use as a cache key.
func (t template) columns(dst []byte, ev *outbox.Event) []byte {
	for _, p := range t {
		if p.column > 0 {
			text := ev.Columns[p.column-1].Text
			dst = binary.AppendUvarint(dst, uint64(len(text)))
			dst = append(dst, text...)
		}
	}
	return dst
}
