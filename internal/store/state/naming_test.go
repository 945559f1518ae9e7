package state

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/store/table"
)

func TestCheckNaming(t *testing.T) {
	shop, restored := Naming{"shop", "shop"}, Naming{"shop_restored", "shop-restored"}
	for name, c := range map[string]struct {
		last, now Naming
		set       bool
		choices   []string
	}{
		"same database":                   {last: shop, now: shop},
		"another database":                {last: shop, now: restored, choices: []string{"shop", "shop-restored"}},
		"another database, setting lost":  {last: Naming{"shop", "orders"}, now: restored, choices: []string{"orders", "shop-restored"}},
		"old name chosen":                 {last: shop, now: Naming{"shop_restored", "shop"}, set: true},
		"new name chosen":                 {last: shop, now: restored, set: true},
		"setting removed, same database":  {last: Naming{"shop", "orders"}, now: shop},
		"name that yields the same topic": {last: shop, now: Naming{"Shop", "shop"}},
		"topics without the service":      {last: shop, now: Naming{Database: "shop_restored"}},
		"earlier topics without it":       {last: Naming{Database: "shop"}, now: restored},
		"earlier release":                 {now: restored},
	} {
		o := &table.Outbox{Database: new(pgx.ConnConfig), Service: c.now.Service, ServiceSet: c.set}
		o.Database.Database = c.now.Database
		err := c.last.checkNaming(o)
		if (err != nil) != (c.choices != nil) {
			t.Errorf("%s: got %v", name, err)
		}
		for _, choice := range c.choices {
			if !strings.Contains(fmt.Sprint(err), "ROUTER_SERVICE="+choice+" ") {
				t.Errorf("%s: %v does not offer %s", name, err, choice)
			}
		}
	}
}

func TestNamingIsStoredWithTheSettings(t *testing.T) {
	roundTrip[Settings](t, `{"delivery":"exactly-once","after_publish":"mark","database":"shop_eu","service":"shop-eu"}`)
}
