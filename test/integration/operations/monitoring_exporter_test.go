package operations

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
)

// unattendedSlot has no relay. A stand-in for postgres_exporter serves that program's metrics of a slot.
func unattendedSlot(in *incident) {
	var active atomic.Int64
	exporter := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		const labels = `{database="shop",slot_name="walrelay"}`
		w.Header().Set("Content-Type", "text/plain; version=0.0.4")
		fmt.Fprintf(w, "pg_replication_slots_active%s %d\npg_replication_slots_pg_wal_lsn_diff%[1]s 2e9\n", labels, active.Load())
	}))
	defer exporter.Close()

	in.prometheus.scrape(in.t, in.job, "postgres", exporter.Listener.Addr().String())
	in.fires("OutboxSlotUnattended critical")

	active.Store(1)
	in.expect(`ALERTS{job="$job",alertname="OutboxSlotUnattended"}`, empty)
}
