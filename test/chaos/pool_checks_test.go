package chaos

import (
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/outbox"
	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// These checks read tenants without their locks, because only the test's goroutine changes them.

// required reports whether the event must reach Kafka. Dropping a tenant discards its pending rows.
func (e tenantEvent) required() bool { return !slices.Contains(e.tenant.mu.pending, e.EventID) }

// awaitDelivery waits until the required events that are committed now are on Kafka.
func (f *fleet) awaitDelivery() {
	events := f.events()
	began := time.Now()
	missing := map[outbox.EventID]tenantEvent{}
	for _, e := range events {
		if e.required() {
			missing[e.EventID] = e
		}
	}

	seen := 0
	_, err := f.f.Consumer(f.t).Until(fixture.Within(f.t, recoverLimit), func(all []*kgo.Record) bool {
		for _, r := range oracle.FromRecords(all[seen:]) {
			delete(missing, r.EventID)
		}
		seen = len(all)
		return len(missing) == 0
	})
	if err != nil {
		byTenant := map[string]int{}
		for _, e := range missing {
			byTenant[strings.Join(e.tenant.mu.names, ">")]++
		}
		f.t.Fatalf("%s: events are missing, by tenant: %v: %v", delivered, byTenant, err)
	}
	f.log("%-28s %d events written, recovered in %.1f s", "", len(events), time.Since(began).Seconds())
}

// slotCounts describes the server's slots. A leaked durable slot would be inactive.
const slotCounts = `SELECT count(*) FILTER (WHERE NOT temporary AND active) || ' streaming, ' ||
	count(*) FILTER (WHERE NOT active) || ' inactive, ' || count(*) FILTER (WHERE temporary) || ' temporary' FROM pg_replication_slots`

// awaitSlots waits until both replicas are ready, and have only the slots that they need.
func (f *fleet) awaitSlots() {
	for _, replica := range f.replicas {
		replica.Ready(f.t)
	}
	f.f.DB.Eventually(fixture.Within(f.t, recoverLimit), f.t, "1 streaming, 0 inactive, 2 temporary", slotCounts)
}

// checkFleet stops the replicas, and checks their logs, the slots and every record. The writers must
// have stopped.
func (f *fleet) checkFleet() {
	for _, tn := range f.tenants() {
		f.f.DB.Eventually(fixture.Within(f.t, recoverLimit), f.t, "0", "SELECT count(*) FROM "+tn.schemaLocked()+".outbox WHERE published_at IS NULL")
	}

	for _, replica := range f.replicas {
		replica.Stop(f.t)
	}
	f.f.DB.Eventually(fixture.Within(f.t, recoverLimit), f.t, "0 streaming, 1 inactive, 0 temporary", slotCounts)

	for _, replica := range f.started {
		for line := range strings.Lines(replica.Log()) {
			if strings.Contains(line, "WAL gap") || strings.Contains(line, "panic") || strings.Contains(line, ignoredRows) {
				f.t.Errorf("a relay logged %s", line)
			}
		}
	}
	f.checkRecords()
}

func (f *fleet) checkRecords() {
	records := f.f.ReadAll(f.t)
	events := f.events()
	published := map[outbox.EventID][]string{} // the tenant header of each record
	for _, r := range records {
		id, _ := harness.EventIDOf(r)
		schema, _ := harness.HeaderOf(r, "tenant")
		published[id] = append(published[id], schema)
	}

	var committed []oracle.Committed
	for _, e := range events {
		if e.required() || published[e.EventID] != nil {
			committed = append(committed, e.Committed)
		}
		for _, schema := range published[e.EventID] {
			if names := e.tenant.mu.names[e.firstName:]; !slices.Contains(names, schema) {
				f.t.Fatalf("event %s with key %s of tenant %v was published for %s", e.EventID, e.Key, names, schema)
			}
		}
	}
	result := oracle.Verify(f.t, committed, oracle.FromRecords(records))
	f.log("%d events, %d duplicates, %d dropped with their tenants, %d relays started",
		len(events), result.Duplicates, len(events)-len(committed), len(f.started))
}
