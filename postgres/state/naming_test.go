package state

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres/table"
)

func TestRenamedDatabase(t *testing.T) {
	shop := Naming{"shop", "shop"}
	restored := Naming{"shop_restored", "shop-restored"}
	for name, c := range map[string]struct {
		last, now Naming
		set       bool
		choices   []string // not nil if the relay waits
	}{
		"same database":                   {last: shop, now: shop},
		"another database":                {last: shop, now: restored, choices: []string{"shop", "shop-restored"}},
		"another database, setting lost":  {last: Naming{"shop", "orders"}, now: restored, choices: []string{"orders", "shop-restored"}},
		"old name chosen":                 {last: shop, now: Naming{"shop_restored", "shop"}, set: true},
		"new name chosen":                 {last: shop, now: restored, set: true},
		"setting removed, same database":  {last: Naming{"shop", "orders"}, now: shop},
		"name that yields the same topic": {last: shop, now: Naming{"Shop", "shop"}},
		"topics without the service":      {last: shop, now: Naming{Database: "shop_restored"}, choices: []string{}},
		"earlier topics without it":       {last: Naming{Database: "shop"}, now: restored, choices: []string{}},
		"earlier release":                 {now: restored},
	} {
		o := &table.Outbox{Database: new(pgx.ConnConfig), Service: c.now.Service, ServiceSet: c.set}
		o.Database.Database = c.now.Database
		d := c.last.RenamedDatabase(o)
		if (d != nil) != (c.choices != nil) {
			t.Errorf("%s: got %v", name, d)
		}

		for _, choice := range c.choices {
			if !strings.Contains(d.Remedy, "ROUTER_SERVICE="+choice+" ") {
				t.Errorf("%s: %v does not offer %s", name, d.Remedy, choice)
			}
		}
	}
}

func TestNextNaming(t *testing.T) {
	shop := Naming{"shop", "shop"}
	restored := Naming{"shop_restored", "shop-restored"}
	for name, c := range map[string]struct {
		last, now, want Naming
		set             bool
		refusesOthers   bool // those without ROUTER_SERVICE
	}{
		"first start":                 {now: restored, want: restored},
		"first start with a setting":  {now: Naming{"shop_restored", "shop"}, set: true, want: Naming{"shop_restored", "shop"}},
		"old name chosen":             {last: shop, now: Naming{"shop_restored", "shop"}, set: true, want: shop, refusesOthers: true},
		"third name chosen":           {last: shop, now: Naming{"shop_restored", "staging"}, set: true, want: Naming{"shop", "staging"}, refusesOthers: true},
		"new name chosen":             {last: shop, now: restored, set: true, want: Naming{"shop", "shop-restored"}},
		"new name, and setting unset": {last: Naming{"shop", "shop-restored"}, now: restored, want: restored},
	} {
		o := &table.Outbox{Database: new(pgx.ConnConfig), Service: c.now.Service, ServiceSet: c.set}
		o.Database.Database = c.now.Database
		got := c.last.NextNaming(o)
		o.Service = restored.Service
		o.ServiceSet = false
		if d := got.RenamedDatabase(o); got != c.want || (d != nil) != c.refusesOthers {
			t.Errorf("%s: got %v, want %v; another relay gets %v", name, got, c.want, d)
		}
	}
}

func TestNamingIsStoredWithTheSettings(t *testing.T) {
	roundTrip[Settings](t, `{"delivery":"exactly-once","after_publish":"mark","database":"shop_eu","service":"shop-eu"}`)
}
