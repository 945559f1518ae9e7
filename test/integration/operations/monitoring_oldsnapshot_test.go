package operations

import (
	"testing"

	"walrelay/checkpoint"
	"walrelay/postgres/table"
	"walrelay/relay/monitor/probe"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// Under an old snapshot, a full search reports its growing cost, and a search of the tail finds the same rows at a constant one.
func TestBacklogSearchUnderAnOldSnapshot(t *testing.T) {
	t.Parallel()
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		for name, options := range map[string][]fixture.Option{"default": nil, "partitions": {fixture.Partitioned()}} {
			f := fixture.New(t, append(options, fixture.On(server))...)
			conn := f.DB.Connect(t)
			o, err := table.NewOutbox(f.DB.URL(), f.Config(t).Outbox, checkpoint.Mark, nil)
			if err != nil {
				t.Fatal(err)
			}

			v, err := o.Describe(t.Context(), conn)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := f.DB.Connect(t).Exec(t.Context(), "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1"); err != nil {
				t.Fatal(err)
			}

			pages := func(b probe.Backlog) int64 {
				head, err := probe.ReadHead(t.Context(), conn, &o, v, b)
				if err != nil || head.Rows != 20 || len(head.XIDs) != 1 || head.TailID != head.FirstID || head.FirstID != f.DB.Text(t, "SELECT max(id) - 19 FROM outbox") {
					t.Fatalf("%s, %+v: got %+v, %v", name, b, head, err)
				}
				return head.Pages
			}

			var full, tail [2]int64
			for i := range full {
				f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type) SELECT 'Order', n, 'Created' FROM generate_series(1, 2000) n")
				f.DB.Exec(t, "UPDATE outbox SET published_at = now() WHERE published_at IS NULL")
				drained, err := probe.ReadHead(t.Context(), conn, &o, v, probe.Backlog{})
				if err != nil || drained.Rows != 0 {
					t.Fatalf("%s: got %+v, %v", name, drained, err)
				}
				f.DB.Exec(t, twentyRowsSQL+"; ANALYZE outbox")
				full[i] = pages(probe.Backlog{})
				tail[i] = pages(probe.Backlog{FromID: drained.TailID})
			}
			if full[1] <= full[0]*3/2 || tail[1] > 20 {
				t.Errorf("%s: full searches read %v pages, and those of the tail %v", name, full, tail)
			}
		}
	})
}
