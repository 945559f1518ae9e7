package discovery

import (
	"fmt"
	"hash/crc32"
	"regexp"
	"slices"
	"strings"

	"walrelay/outbox"
	"walrelay/postgres/slot"
)

// pattern is one entry of OUTBOX_TABLES.
type pattern struct {
	glob   outbox.Table
	tables *regexp.Regexp // matches schema.table
}

func newPattern(text string) pattern {
	glob, _ := outbox.ParseTable(text) // validated with the settings
	quoted := regexp.QuoteMeta(strings.ToValidUTF8(glob.String(), "*"))
	return pattern{glob, regexp.MustCompile("(?s)^" + strings.ReplaceAll(quoted, `\*`, ".*") + "$")}
}

// fixedName returns the table part of the pattern, or "" if it has a wildcard.
func (p pattern) fixedName() string {
	if strings.Contains(p.glob.Name, "*") {
		return ""
	}
	return p.glob.Name
}

// matches reports whether the template publishes a table of this name.
func (c *Catalog) matches(name outbox.Table) bool {
	return !slices.Contains(c.template.Except, name) && slices.ContainsFunc(c.patterns, func(p pattern) bool { return p.tables.MatchString(name.String()) })
}

// candidateName returns the nth choice for the name of a table's publication, counting from 0. The
// first may be taken by a similar name, such as "a-b" for "a_b", or by an earlier table of that name.
func candidateName(t outbox.Table, n int) string {
	name := slot.NameFor(t)
	if n == 0 {
		return name
	}
	prefix := name[:min(len(name), outbox.NameLimit-len("_01234567"))]
	return fmt.Sprintf("%s_%08x", prefix, crc32.ChecksumIEEE([]byte(t.String()))+uint32(n-1))
}

var shardSuffix = regexp.MustCompile(slot.ShardSuffix)

func (p publication) lists(t Table) bool { return slices.Contains(p.Tables, t.OID) }

// serves reports whether p is a publication of the whole table t, and not one that a shard or
// another application uses.
func (p publication) serves(t Table) bool {
	derived := p.Name == slot.DefaultName || p.Name == slot.NameFor(t.Name)
	return p.lists(t) && (derived || len(p.Tables) == 1 && (!p.Filtered || !shardSuffix.MatchString(p.Name)))
}

func (c *Catalog) indexPublications() {
	c.byName = make(map[string]publication, len(c.publications))
	c.byTable = make(map[uint32][]publication, len(c.publications))
	for _, p := range c.publications {
		c.byName[p.Name] = p
		for _, oid := range p.Tables {
			c.byTable[oid] = append(c.byTable[oid], p)
		}
		if owner := c.owners[p.Name].oid; owner != 0 && p.Empty {
			c.byTable[owner] = append(c.byTable[owner], p)
		}
	}
}

// assignNames sets the slot and publication of each table. Existing ones are matched by the table's
// OID. Its name only suggests the name of a new publication.
func (c *Catalog) assignNames() {
	c.indexPublications()
	assigned := map[string]bool{}
	for i := range c.tables {
		t := &c.tables[i]
		t.Publication = c.findPublication(*t, assigned)
		assigned[t.Publication] = t.Publication != ""
	}

	for i := range c.tables {
		t := &c.tables[i]
		for n := 0; t.Publication == ""; n++ {
			if name := candidateName(t.Name, n); !assigned[name] && c.isFree(name) {
				t.Publication = name
				assigned[name] = true
			}
		}

		found, hasSlot := c.slotOf(t.Publication)
		previous := c.owners[t.Publication].oid
		t.Slot = found.Name
		t.hasSlot = hasSlot
		t.inherits = hasSlot && previous != 0 && !c.exists[previous] && t.record.Slot != t.Slot && t.record.Publication.TableOID != t.OID
	}
}

// findPublication returns the name of the table's publication, or "". It prefers one with a slot.
func (c *Catalog) findPublication(t Table, assigned map[string]bool) (found string) {
	var names []string
	for _, p := range c.byTable[t.OID] {
		if p.serves(t) || t.OID != 0 && c.owners[p.Name].oid == t.OID && (p.Empty || p.lists(t)) {
			names = append(names, p.Name)
		}
	}

	// The slot remains the table's if the publication was dropped or emptied. Its relay reports that.
	if r := t.record.Publication; t.OID != 0 && r.TableOID == t.OID && strings.HasPrefix(r.Version.Name, slot.DefaultName) {
		p := c.byName[r.Version.Name]
		if _, hasSlot := c.slotOf(r.Version.Name); hasSlot && (len(p.Tables) == 0 || p.lists(t)) {
			names = append(names, r.Version.Name)
		}
	}

	for _, name := range slices.DeleteFunc(names, func(name string) bool { return assigned[name] }) {
		if _, hasSlot := c.slotOf(name); hasSlot {
			return name
		}
		if found == "" || name == slot.NameFor(t.Name) {
			found = name
		}
	}

	return found
}

// isFree reports whether a table can take this name without inheriting another table's events.
func (c *Catalog) isFree(name string) bool {
	_, hasSlot := c.slotOf(name)
	p := c.byName[name]
	return !hasSlot && (p.Name == "" || p.Empty)
}

// slotOf returns the slot of a publication. A new slot always has the database in its name, because
// other databases of the server may have the same schemas.
func (c *Catalog) slotOf(publication string) (_ slot.Slot, exists bool) {
	qualified := fmt.Sprint(slot.DatabasePrefix(publication), c.location.database)
	for _, name := range []string{qualified, publication} {
		if i := slices.IndexFunc(c.slots, func(s slot.Slot) bool { return s.Name == name && s.Database == c.database }); i >= 0 {
			return c.slots[i], true
		}
	}
	return slot.Slot{Name: qualified}, false
}
