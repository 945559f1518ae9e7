package router

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"walrelay/outbox"
	"walrelay/outbox/identity"
)

// NewForTable is like New, for the events of one outbox table. If an event id is not a UUID, the
// record names the table in the header outbox_source, because another outbox may use the same id.
// The debezium format reproduces Debezium's headers, so it adds this one only if cfg.Source is set.
func NewForTable(cfg Config, database string, table outbox.Table) (*Router, error) {
	r, err := New(cfg, database)
	if err != nil {
		return nil, err
	}
	if r.debezium != nil && cfg.Source == "" {
		return r, nil
	}

	origin := cmp.Or(cfg.Source, cfg.ServiceOf(database)+"/"+database)
	// Escape '#', because it separates the source from the event id in a deduplication key.
	r.source = []byte(strings.ReplaceAll(escapeURI(origin+"/"+table.String()), "#", "%23"))
	return r, nil
}

// addSource adds the header outbox_source if the id of ev is unique only within its table.
func (r *Router) addSource(rec *Record, ev *outbox.Event) {
	if r.source == nil || ev.IDText == nil || identity.Global(ev.IDText) {
		return
	}

	encoding := stringConverter
	if r.debezium != nil {
		encoding = r.debezium.header
	}
	rec.add(identity.SourceHeader, rec.convert(encoding, value{text: r.source}))
}

// addWriterHeaders adds the entries of the row's headers column, and renames those that have the
// name of a relay header. Many clients return only the last header of a name, so an event_id that
// the application copied from another event would make consumers drop this one as a duplicate.
func (rec *Record) addWriterHeaders(column []byte) error {
	own := len(rec.Headers)
	if err := rec.readHeaders(column); err != nil {
		return err
	}

	for i := own; i < len(rec.Headers); i++ {
		name := rec.Headers[i].Key
		if identity.Reserved(name) || slices.ContainsFunc(rec.Headers[:own], func(h Header) bool { return h.Key == name }) {
			rec.renameWriterHeader(i)
		}
	}

	return nil
}

func (rec *Record) renameWriterHeader(i int) {
	start := len(rec.buf)
	rec.buf = append(append(rec.buf, identity.WriterPrefix...), rec.Headers[i].Key...)
	rec.Headers[i].Key = rec.sinceString(start)
}

// escapeURI percent-encodes the bytes that RFC 3986 does not allow in a URI reference. A valid
// reference is returned unchanged.
func escapeURI(s string) string {
	var b strings.Builder
	for i := range len(s) {
		c := s[i]
		allowed := c > ' ' && c < 0x7f && !strings.ContainsRune("\"<>\\^`{|}", rune(c))
		switch c {
		case '%':
			allowed = i+2 < len(s) && strings.Trim(s[i+1:i+3], "0123456789abcdefABCDEF") == ""
		case '#':
			allowed = i == strings.IndexByte(s, '#')
		case '[', ']': // only around an IPv6 host
			_, host, found := strings.Cut(s[:i], "//")
			allowed = found && !strings.ContainsAny(host, "/?#")
		}

		if allowed {
			b.WriteByte(c)
		} else {
			fmt.Fprintf(&b, "%%%02X", c)
		}
	}
	return b.String()
}
