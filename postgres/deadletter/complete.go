package deadletter

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/decoder"
	"walrelay/outbox"
)

// storedDefects is the name in Columns of defectsSQL.
const storedDefects = "letter_defects"

// The names of defects. That of a missing value is its field.
const (
	invalidMessage = "incomplete"
	unknownKey     = "unknown_key"
	unfindable     = "unfindable_" // followed by the field of a keyColumn
)

// defectsSQL returns the list of the reasons for which a dead letter must not be published, although it may be decodable.
func (s *Schema) defectsSQL(alias string) string {
	defects := []string{"null"}
	add := func(name, condition string) {
		defects = append(defects, fmt.Sprintf("case when %s then '%s' end", condition, name))
	}

	add(invalidMessage, s.incompleteSQL(alias))
	for _, e := range s.essentials {
		if !s.routesOnly {
			add(e.field, s.missingSQL(alias, e))
		}
		if e.holdsKey {
			add(unknownKey, s.missingSQL(alias, e)+" and not "+s.keyKnownSQL(alias, e))
		}
	}

	if !s.routesOnly {
		for _, k := range s.keyColumns() {
			add(unfindable+k.field, s.unfindableSQL(alias, k))
		}
	}

	return "concat_ws(' ', " + strings.Join(defects, ", ") + ")"
}

// ForPublishing returns the schema for reading dead letters that must pass CheckComplete.
func (s *Schema) ForPublishing() *Schema {
	publishing := *s
	publishing.Columns = append(slices.Clone(s.Columns), decoder.Column{Name: storedDefects, TypeOID: pgtype.TextOID})
	publishing.DecoderOptions.Columns = append(slices.Clone(s.DecoderOptions.Columns), storedDefects)
	return &publishing
}

// CheckComplete returns an error for a dead letter that an operator has yet to complete, and sets ev.KeyUnread if it lacks
// its key. The event must have been read with ForPublishing, whose additional column it removes.
//
// The error is a *postgres.FatalError if neither the success nor the failure of a retry could be recorded.
func (s *Schema) CheckComplete(ev *outbox.Event) error {
	last := len(ev.Columns) - 1
	defects := ev.Columns[last].Text
	ev.Columns = ev.Columns[:last]
	if len(defects) == 0 {
		return nil
	}

	for _, k := range s.keyColumns() {
		if hasDefect(defects, unfindable+k.field) {
			return s.identityError(k)
		}
	}

	s.markUnreadKey(ev, defects)
	if hasDefect(defects, invalidMessage) {
		return errIncomplete
	}

	for _, e := range s.essentials {
		if hasDefect(defects, e.field) {
			const format = "the dead letter predates column %q, so its %s is unknown: dead-letter show prints how to supply it"
			return &decoder.RowError{Err: fmt.Errorf(format, e.column, e.noun())}
		}
	}
	return nil
}

func (s *Schema) markUnreadKey(ev *outbox.Event, defects []byte) {
	if hasDefect(defects, unknownKey) {
		ev.KeyUnread = true
	}
}

func hasDefect(defects []byte, name string) bool {
	return slices.ContainsFunc(bytes.Fields(defects), func(defect []byte) bool { return string(defect) == name })
}
