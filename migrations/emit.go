package migrations

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/store/slot"
	"walrelay/outbox"
)

const (
	emitSuffix = "_emit"

	// The marker is a comment in each overload's body that records the settings it was generated from.
	markerFormat  = "-- walrelay: prefix=%s slot=%s slot_prefix=%s"
	markerPattern = "-- walrelay: prefix=([A-Za-z0-9_.-]+) slot=([a-z0-9_]+) slot_prefix=([a-z0-9_]*)"
)

// Emitter describes one overload of an installed outbox_emit.
type Emitter struct {
	Signature string // schema-qualified and quoted, with argument types
	Owner     string // the role that it runs as
	Prefix    string // the prefix of its messages
	Slot      string // the slot that it requires
	// SlotPrefix followed by the database's OID is the other name that the slot can have. It is
	// empty if REPLICATION_SLOT is customised.
	SlotPrefix string
}

// Emitters returns the overloads of the table's outbox_emit. It ignores functions of that name that
// walrelay did not generate.
func Emitters(ctx context.Context, conn *pgx.Conn, table outbox.Table) ([]Emitter, error) {
	name := outbox.Suffixed(table.Name, emitSuffix)
	rows, _ := conn.Query(ctx, `select pg_catalog.format('%I.%I(%s)', n.nspname, p.proname, pg_catalog.oidvectortypes(p.proargtypes)),
			pg_catalog.pg_get_userbyid(p.proowner)::pg_catalog.text, m[1], m[2], m[3]
		from pg_catalog.pg_proc p join pg_catalog.pg_namespace n on n.oid operator(pg_catalog.=) p.pronamespace, pg_catalog.regexp_match(p.prosrc, $3) m
		where n.nspname operator(pg_catalog.=) $1 and p.proname operator(pg_catalog.=) $2 and m is not null order by p.oid`, table.Schema, name, markerPattern)
	all, err := pgx.CollectRows(rows, pgx.RowToStructByPos[Emitter])
	if err != nil {
		return nil, fmt.Errorf("look up function %s.%s: %w", table.Schema, name, err)
	}
	return all, nil
}

// marker returns the marker for the options. The slot names follow slot.Names.
func (o Options) marker() string {
	name, prefix := o.slotNames()
	return fmt.Sprintf(markerFormat, o.MessagePrefix, name, prefix)
}

// slotNames returns the values of Emitter.Slot and Emitter.SlotPrefix. The choice between the two
// is left to the function, because another database can take the name before the relay first starts.
func (o Options) slotNames() (name, prefix string) {
	if cmp.Or(o.Slot, slot.DefaultName) != slot.DefaultName {
		return o.Slot, ""
	}
	name = cmp.Or(o.derivedSlot, slot.DefaultName)
	return name, slot.DatabasePrefix(name)
}

// withSettingsOf returns o with the prefix and slot that e was generated from.
func (o Options) withSettingsOf(e Emitter) Options {
	o.MessagePrefix, o.Slot = e.Prefix, e.Slot
	if e.SlotPrefix != "" {
		o.Slot, o.derivedSlot = slot.DefaultName, e.Slot
	}
	return o
}

// validateEmit rejects a prefix or slot name that is not safe in the function's body.
func (o Options) validateEmit() error {
	if o.MessagePrefix != "" && !regexp.MustCompile("^"+markerPattern+"$").MatchString(o.marker()) {
		return fmt.Errorf("message prefix %q or slot %q is invalid: check REPLICATION_MESSAGE_PREFIX and REPLICATION_SLOT", o.MessagePrefix, o.Slot)
	}
	return nil
}

// loadEmit renders outbox_emit. Its checksum covers the settings, so that Up regenerates the
// function when one of them changes.
func loadEmit(o Options, pairs []string) (Migration, error) {
	m, err := load(appendFile, strings.NewReplacer(slices.Concat(emitPlaceholders(o), pairs)...), "messages") // the first pair for a placeholder wins
	sum := sha256.Sum256([]byte(m.SQL))
	m.Name, m.Checksum = emitName, hex.EncodeToString(sum[:])
	return m, err
}

func emitPlaceholders(o Options) []string {
	name, prefix := o.slotNames()
	return append(objectPlaceholders("Append", o.Table, emitSuffix), "{{.Prefix}}", literal(o.MessagePrefix), "{{.Slot}}", literal(name),
		"{{.SlotPrefix}}", literal(prefix), "{{.Marker}}", o.marker(), "{{.MarkerPattern}}", literal(markerPattern))
}

// emitOutdated reports whether m is outbox_emit and is installed for another prefix or slot. The
// history cannot show that if another migration tool installed it.
func emitOutdated(ctx context.Context, conn *pgx.Conn, o Options, m Migration) (bool, error) {
	if m.Name != emitName {
		return false, nil
	}
	installed, err := Emitters(ctx, conn, o.Table)
	return slices.ContainsFunc(installed, func(e Emitter) bool { return fmt.Sprintf(markerFormat, e.Prefix, e.Slot, e.SlotPrefix) != o.marker() }), err
}
