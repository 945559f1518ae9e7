package retention

import (
	"testing"

	"walrelay/test/integration/fixture"
)

// A row that only its zero time keeps from being pending was never sent, so an operator must still be able to publish it.
func TestRetentionSparesZeroTimes(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Partitioned(), fixture.Set("RELAY_MODE", "polling"), fixture.Set("OUTBOX_RETENTION", "24h"),
		fixture.Set("OUTBOX_PENDING", "published_at,topic=orders"))
	insert := func(daysAgo int, values string) {
		f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, created_at, topic, published_at) "+
			"SELECT 'Order', name, 'created', "+ago(daysAgo)+", topic, at::timestamptz FROM (VALUES "+values+") v (name, topic, at)")
	}
	const unsent = "('Go', 'orders', '0001-01-01 00:00:00+00'), ('.NET', 'orders', '-infinity')"
	const expired = "('discarded', 'orders', 'epoch'), ('no event', 'mail', '0001-01-01'), ('no topic', NULL, '0001-01-01')"

	spared := pastDay(t, f, 5)
	dropped := pastDay(t, f, 4)
	insert(5, unsent)
	insert(4, expired)
	insert(9, unsent+", "+expired) // in the DEFAULT partition, from which rows are deleted

	r := f.Relay(t).Ready(t)
	limit := fixture.Within(t, retentionTimeout)
	f.DB.Eventually(limit, t, spared, partitions(spared, dropped))
	f.DB.Eventually(limit, t, ".NET Go", "SELECT string_agg(aggregate_id, ' ' ORDER BY published_at) FROM outbox_default")
	r.Stop(t)
}
