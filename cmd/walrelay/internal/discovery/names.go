package discovery

import (
	"context"
	"fmt"
	"hash/crc32"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/store/slot"
	"walrelay/outbox"
)

// pattern is one entry of OUTBOX_TABLES.
type pattern struct {
	glob         outbox.Table
	tables       *regexp.Regexp // matches schema.table
	publications *regexp.Regexp // matches the names that are derived from such tables
	prefix       string         // of those names
}

func newPattern(text string) pattern {
	glob, _ := outbox.ParseTable(text) // validated with the settings
	derived := slot.DefaultName + "_" + strings.TrimPrefix(glob.String(), "public.")
	derived = regexp.MustCompile(`[^a-z0-9*]`).ReplaceAllString(strings.ToLower(derived), "_")
	prefix, _, _ := strings.Cut(derived, "*")
	compile := func(glob, suffix string) *regexp.Regexp {
		return regexp.MustCompile("(?s)^" + strings.ReplaceAll(regexp.QuoteMeta(strings.ToValidUTF8(glob, "*")), `\*`, ".*") + suffix + "$")
	}
	return pattern{glob, compile(glob.String(), ""), compile(derived, "(_[0-9a-f]{8})?"), prefix[:min(len(prefix), maxUniquePrefix)]}
}

// fixedName returns the table part of the pattern, or "" if it has a wildcard.
func (p pattern) fixedName() string {
	if strings.Contains(p.glob.Name, "*") {
		return ""
	}
	return p.glob.Name
}

// derives reports whether a publication is named after a table that matches p. A name of the
// maximum length may be truncated.
func (p pattern) derives(publication string) bool {
	return p.publications.MatchString(publication) || len(publication) == outbox.NameLimit && strings.HasPrefix(publication, p.prefix)
}

const maxUniquePrefix = outbox.NameLimit - len("_01234567")

// uniqueName distinguishes tables for which slot.NameFor is equal, such as "a-b" and "a_b".
func uniqueName(t outbox.Table) string {
	name := slot.NameFor(t)
	return fmt.Sprintf("%s_%08x", name[:min(len(name), maxUniquePrefix)], crc32.ChecksumIEEE([]byte(t.String())))
}

// publication is a publication whose name starts with slot.DefaultName.
type publication struct {
	Name      string
	Tables    []uint32
	Empty     bool // it has neither tables nor schemas
	Droppable bool
}

// assignNames sets the slot and publication of each table, and lists those that no table uses.
func (s *Scanner) assignNames(ctx context.Context, conn *pgx.Conn, c *Catalog) error {
	rows, _ := conn.Query(ctx, `/* walrelay:discover-publications */
SELECT pubname::text, ARRAY(SELECT prrelid FROM pg_publication_rel WHERE prpubid = p.oid),
       NOT puballtables AND NOT EXISTS (SELECT FROM pg_depend WHERE refclassid = 'pg_publication'::regclass AND refobjid = p.oid),
       pg_has_role(pubowner, 'USAGE')
FROM pg_publication p WHERE starts_with(pubname, $1) ORDER BY 1`, slot.DefaultName)
	all, err := pgx.CollectRows(rows, pgx.RowToStructByPos[publication])
	if err != nil {
		return err
	}
	taken := make(map[string]bool)
	for _, p := range all {
		taken[p.Name] = s.adopt(c, p) || !p.Empty
	}
	maps.DeleteFunc(s.publications, func(name string, _ uint32) bool { _, exists := taken[name]; return !exists })
	for i := range c.tables {
		t := &c.tables[i]
		if t.Publication == "" {
			if t.Publication = slot.NameFor(t.Name); taken[t.Publication] {
				t.Publication = uniqueName(t.Name)
			}
			taken[t.Publication] = true
		}
		var found slot.Slot
		found, t.hasSlot = c.slotOf(t.Publication)
		if t.Slot = found.Name; t.OID != 0 {
			s.publications[t.Publication] = t.OID
		}
	}
	s.findLeftovers(c, all)
	return nil
}

// owns reports whether a publication was created for a table of this template.
func (s *Scanner) owns(publication string) bool {
	return s.publications[publication] != 0 || slices.ContainsFunc(s.patterns, func(p pattern) bool { return p.derives(publication) })
}

// adopt gives an existing publication to the oldest matching table in it. A table thus keeps its
// slot if it is renamed or was published by a single relay before.
func (s *Scanner) adopt(c *Catalog, p publication) bool {
	i := slices.IndexFunc(c.tables, func(t Table) bool {
		return slices.Contains(p.Tables, t.OID) || t.OID != 0 && s.publications[p.Name] == t.OID
	})
	if i < 0 {
		return false
	}
	t := &c.tables[i]
	if p.Name != slot.DefaultName && p.Name != slot.NameFor(t.Name) && !s.owns(p.Name) {
		return false
	}
	if _, hasSlot := c.slotOf(t.Publication); !hasSlot {
		t.Publication = p.Name
	}
	return true
}

// slotOf returns the slot of a publication. A new slot always has the database in its name, because
// other databases of the server may have the same schemas.
func (c *Catalog) slotOf(publication string) (_ slot.Slot, exists bool) {
	qualified := fmt.Sprint(slot.DatabasePrefix(publication), c.databaseOID)
	for _, name := range []string{qualified, publication} {
		if i := slices.IndexFunc(c.slots, func(s slot.Slot) bool { return s.Name == name && s.Database == c.database }); i >= 0 {
			return c.slots[i], true
		}
	}
	return slot.Slot{Name: qualified}, false
}
