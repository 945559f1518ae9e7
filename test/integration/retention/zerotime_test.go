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
	const expired = "('discarded', 'orders', 'epoch')"
	const foreign = "('mail', 'mail', '0001-01-01'), ('untitled', NULL, '0002-01-01')" // not the relay's rows

	spared := pastDay(t, f, 5)
	dropped := pastDay(t, f, 4)
	shared := pastDay(t, f, 6)
	insert(6, foreign)
	insert(5, unsent)
	insert(4, expired)
	insert(9, unsent+", "+expired+", "+foreign) // in the DEFAULT partition, from which rows are deleted

	r := f.Relay(t).Ready(t)
	limit := fixture.Within(t, retentionTimeout)
	f.DB.Eventually(limit, t, spared, partitions(spared, dropped))
	f.DB.Eventually(limit, t, ".NET Go mail untitled", "SELECT string_agg(aggregate_id, ' ' ORDER BY published_at, aggregate_id) FROM outbox_default")
	f.DB.Eventually(limit, t, shared, partitions(shared))
	r.Stop(t)
}
