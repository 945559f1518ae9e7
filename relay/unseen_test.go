package relay

import (
	"testing"
	"time"

	"walrelay/postgres/table"
)

func TestInsertBalance(t *testing.T) {
	// Each case is what happens between two samples. kept and pending are the new rows that stay in the table.
	for name, c := range map[string]struct {
		change                 table.Writes
		settled, kept, pending int64
		lost                   bool
	}{
		"the service deletes its rows":      {change: table.Writes{Inserted: 5, Deleted: 5}, lost: true},
		"it deletes some":                   {change: table.Writes{Inserted: 10, Updated: 8, Deleted: 2, Live: 8}, settled: 8, kept: 8, lost: true},
		"it deletes some, the relay others": {change: table.Writes{Inserted: 10, Deleted: 10}, settled: 8, lost: true},
		"the relay deletes":                 {change: table.Writes{Inserted: 5, Deleted: 5}, settled: 5},
		"a job deletes marked rows at once": {change: table.Writes{Inserted: 5, Updated: 5, Deleted: 5}, settled: 5},
		"a job deletes old rows":            {change: table.Writes{Inserted: 1, Updated: 1, Deleted: 50, Live: -49}, settled: 1, kept: 1},
		"a job and rollbacks":               {change: table.Writes{Inserted: 5, Deleted: 5, Live: -5}},
		"a job, rollbacks and vacuum":       {change: table.Writes{Inserted: 5, Deleted: 5, Estimates: 1}},
		"a job and ignored rows":            {change: table.Writes{Inserted: 5, Deleted: 5}, kept: 5},
		"a job and a backlog":               {change: table.Writes{Inserted: 9, Updated: 4, Deleted: 4, Live: 5}, settled: 4, kept: 5, pending: 5},
		"a job and another shard":           {change: table.Writes{Inserted: 8, Updated: 8, Deleted: 8}, settled: 4},
	} {
		var b insertBalance
		now := time.Now()
		w := table.Writes{Inserted: 1e6, Updated: 1e6, Live: 1e6}
		lost := false
		for n := range int64(100) {
			if b.add(now, w, n*c.settled, false) && b.unseen(n*c.kept, n*c.pending) > 0 {
				lost = true
			}

			now = now.Add(unseenInterval)
			w.Inserted += c.change.Inserted
			w.Updated += c.change.Updated
			w.Deleted += c.change.Deleted
			w.Live += c.change.Live
			w.Estimates += c.change.Estimates
		}
		if lost != c.lost {
			t.Errorf("%s: a loss is reported: %v, want %v", name, lost, c.lost)
		}
	}
}

// With RELAY_AFTER_PUBLISH=delete, no update shows that rows were settled before the window.
func TestLateStatisticsOfSettledRowsAreNoLoss(t *testing.T) {
	for _, settled := range []int64{0, 100} { // by the previous leader, or by this one
		var b insertBalance
		now := time.Now()
		b.add(now, table.Writes{Inserted: 90, Deleted: 90}, settled, true)
		for range 20 {
			now = now.Add(unseenInterval)
			if b.add(now, table.Writes{Inserted: 100, Deleted: 100}, settled, true) {
				t.Fatalf("%d rows count as lost", b.unseen(0, 0))
			}
		}
	}
}

// A procedure has committed 20 events before the window, and PostgreSQL reports them when it ends, 40 s later.
func TestInsertsOfAProcedureAreNoLoss(t *testing.T) {
	for _, lost := range []int64{0, 1} { // per sample, while another backend stays in its transaction
		var b insertBalance
		now := time.Now()
		w := table.Writes{Inserted: 20, Updated: 40, Live: 20, Busy: []int32{7, 8}}
		reported := false
		for n := range 30 {
			reported = (b.add(now, w, 0, false) && b.unseen(0, 0) > 0) || reported
			now = now.Add(unseenInterval)
			w.Inserted += lost
			w.Deleted += lost
			switch n {
			case 5: // a job deletes published rows
				w.Deleted += 10
				w.Live -= 10
			case 10:
				w.Busy = []int32{8}
			case 11:
				w.Inserted += 20
				w.Live += 20
			}
		}
		if reported != (lost > 0) {
			t.Errorf("with %d lost rows per sample, a loss is reported: %v", lost, reported)
		}
	}
}
