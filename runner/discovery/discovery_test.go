package discovery

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"walrelay/config"
	"walrelay/outbox"
	"walrelay/postgres/slot"
	"walrelay/relay"
)

const (
	nameA = "walrelay_t_a_outbox"
	slotA = nameA + "_db5"
)

func tenant(schema string, oid uint32) Table {
	return Table{Name: outbox.Table{Schema: schema, Name: "outbox"}, OID: oid, Prepared: true}
}

func newCatalog(tables ...Table) *Catalog {
	c := &Catalog{patterns: []pattern{newPattern("t_*.outbox")}, database: "shop", location: location{1, 5}, maxSlots: 10, budget: resources{72, 3200},
		tables: tables, owners: map[string]owner{}, exists: map[uint32]bool{}}
	c.template.Config.Relay.Mode = relay.Auto
	c.template.Config.Pipelines = config.Pipelines{SlotBudget: 1, PoolWorkers: 4}
	return c
}

func TestOwnerComment(t *testing.T) {
	o := owner{location{-7, 5}, 100, outbox.Table{Schema: `a "b".c`, Name: "out\nbox'"}}
	if got := parseOwner(o.String()); got != o {
		t.Errorf("got %v, want %v", got, o)
	}
	if got := parseOwner("for the billing team"); got != (owner{}) {
		t.Errorf("another comment gave %v", got)
	}
}

func TestLeftovers(t *testing.T) {
	const other = "walrelay_t_a_audit_outbox"
	empty := []publication{{Name: nameA, Empty: true}}
	listing := []publication{{Name: nameA, Tables: []uint32{100}}}
	for name, test := range map[string]struct {
		slot         string
		publications []publication
		recorded     string // the schema of the recorded owner
		exists       bool
		want         decision
	}{
		"dropped":                      {slotA, empty, "t_a", false, dropped},
		"dropped with its publication": {slotA, nil, "t_a", false, dropped},
		"no record":                    {slotA, empty, "", false, orphaned},
		"no record or publication":     {slotA, nil, "", false, orphaned},
		"dropped from another pattern": {slotA, empty, "x", false, orphaned},
		"removed from its publication": {slotA, empty, "t_a", true, unknown},
		"renamed out of the pattern":   {slotA, listing, "t_a", true, unmatched},
		"table of another pattern":     {slotA, listing, "x", true, unknown},
		"another relay's similar name": {other, []publication{{Name: other, Tables: []uint32{7}}}, "", false, unknown},
		"another relay's empty one":    {other, []publication{{Name: other, Empty: true}}, "", false, unknown},
		"default slot name":            {"walrelay_db5", nil, "", false, unknown},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCatalog()
			c.slots = []slot.Slot{{Name: test.slot, Database: "shop"}, {Name: "walrelay", Database: "other"}, {Name: "debezium", Database: "shop"}}
			c.publications = test.publications
			c.exists[100] = test.exists
			c.indexPublications()
			if test.recorded != "" {
				c.owners[nameA] = owner{c.location, 100, tenant(test.recorded, 100).Name}
			}

			c.leftovers = c.findLeftovers()
			if len(c.leftovers) != 1 || c.leftovers[0].decision != test.want {
				t.Fatalf("got %+v, want verdict %d", c.leftovers, test.want)
			}
			p := c.Plan(nil)
			if test.want == unknown && (len(p.Problems) > 0 || len(p.Warnings) != 1 || strings.Contains(p.Warnings[0], "drop")) {
				t.Errorf("got %v and %q, want one warning without advice to drop", p.Problems, p.Warnings)
			}
		})
	}
}

func TestANameCanBeUsedManyTimes(t *testing.T) {
	c := newCatalog()
	for oid := uint32(1); oid <= 4; oid++ {
		c.tables = append(c.tables, tenant("t_a", oid))
		c.assignNames()
		last := &c.tables[oid-1]
		if c.byName[last.Publication].Name != "" {
			t.Fatalf("table %d got the publication %s of another", oid, last.Publication)
		}
		c.publications = append(c.publications, publication{Name: last.Publication, Tables: []uint32{oid}})
		last.Name.Schema = fmt.Sprint("t_", oid)
	}

	c.assignNames()
	if got := []string{c.tables[0].Slot, c.tables[1].Publication}; !slices.Equal(got, []string{slotA, nameA + "_e9255504"}) {
		t.Errorf("the released names have changed: %q", got)
	}
}

func TestBudgets(t *testing.T) {
	c := newCatalog(tenant("t_a", 1), tenant("t_b", 2), tenant("t_c", 3), tenant("t_d", 4))
	c.template.Config.Pipelines.ConnectionBudget = sharedConnections + streamConnections + 2*pollConnections
	c.publications = []publication{{Name: "walrelay", Tables: []uint32{4}}}
	c.slots = []slot.Slot{{Name: "walrelay", Database: "shop"}}
	c.assignNames()
	p := c.Plan(nil)
	var got []string
	for _, e := range p.Entries {
		got = append(got, fmt.Sprint(e.PollingReason != "", e.OverBudget))
	}
	if want := []string{"true false", "true false", "true true", "false false"}; !slices.Equal(got, want) {
		t.Errorf("polled and over budget: got %q, want %q", got, want)
	}
	if err := errors.Join(p.Problems...); err == nil || !strings.Contains(err.Error(), "not published: t_c.outbox;") {
		t.Errorf("got the problems %v", err)
	}
}

func TestObservedDeletesExceedTheSlotBudget(t *testing.T) {
	c := newCatalog(tenant("t_a", 1), tenant("t_b", 2))
	c.tables[1].record.DeletedAt = 1
	c.assignNames()
	if p := c.Plan(nil); p.Entries[0].PollingReason == "" || p.Entries[1].PollingReason != "" || len(p.Problems) != 1 {
		t.Errorf("got %+v", p)
	}
}

func TestPooledTablesShareConnectionsButNotLocks(t *testing.T) {
	var tables []Table
	for i := range 100 {
		tables = append(tables, Table{Name: outbox.Table{Schema: fmt.Sprint("t_", i), Name: "outbox"}, OID: uint32(i + 1)})
	}

	for _, test := range []struct {
		name     string
		delivery relay.Delivery
		budget   resources
		admitted int
		problem  string
	}{
		{"ten connections serve all", relay.AtLeastOnce, resources{10, 3200}, 100, ""},
		{"too few for all workers", relay.AtLeastOnce, resources{7, 3200}, 2, "all tables need 10"},
		{"a small lock table", relay.AtLeastOnce, resources{72, 60}, 60, "raise max_locks_per_transaction"},
		{"exactly-once is not pooled", relay.ExactlyOnce, resources{72, 3200}, 67, "all tables need 105"},
	} {
		c := newCatalog(slices.Clone(tables)...)
		c.budget = test.budget
		c.template.Config.Relay.Delivery = test.delivery
		c.template.Config.Pipelines.SlotBudget = 0
		c.assignNames()
		p := c.Plan(nil)
		admitted := len(slices.DeleteFunc(p.Entries, func(e Entry) bool { return e.OverBudget }))
		if problems := fmt.Sprint(p.Problems); admitted != test.admitted || !strings.Contains(problems, test.problem) || test.problem == "" && p.Problems != nil {
			t.Errorf("%s: got %d tables and %s, want %d and %q", test.name, admitted, problems, test.admitted, test.problem)
		}
	}
}
