package maintenance

import (
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/postgres"
	"walrelay/postgres/table"
	"walrelay/test/storetest"
)

// deleteExpired runs the deletion of one round, with a retention of an hour.
func deleteExpired(t *testing.T, r *storetest.Rig, o *table.Outbox) error {
	t.Helper()
	ret := newRetention(Options{Outbox: *o, Retention: time.Hour, IsLeader: func() bool { return true },
		Registry: prometheus.NewRegistry(), Log: slog.New(slog.DiscardHandler)})

	if err := ret.prepare(t.Context(), r.Conn); err != nil {
		return err
	}
	return ret.deleteRows(t.Context(), r.Conn, o.Table)
}

// With integer ids, retention walks the ids, and otherwise the pages.
func TestRowsThatRetentionDeletes(t *testing.T) {
	for _, idType := range []string{"bigint", "text"} {
		t.Run(idType, func(t *testing.T) {
			// Rows in the two partitions can share an id and a ctid.
			r := storetest.New(t, `CREATE TABLE outbox (id `+idType+`, event_id uuid NOT NULL DEFAULT gen_random_uuid(), aggregate_type text,
					aggregate_id text, event_type text, payload jsonb, published_at timestamptz, status text, name text, PRIMARY KEY (id, name))
					PARTITION BY LIST (name);
				CREATE TABLE twins PARTITION OF outbox FOR VALUES IN ('twin');
				CREATE TABLE others PARTITION OF outbox DEFAULT WITH (fillfactor = 10)`)

			byStatus := *r.Outbox
			byStatus.Pending = "status=NEW"
			byStatus.Published = "status=SENT"
			for o, want := range map[*table.Outbox]string{
				r.Outbox:  "locked pending recent twin twin zero",
				&byStatus: "locked pending recent reset twin twin zero",
			} {
				r.Exec(t, `TRUNCATE outbox; INSERT INTO outbox (id, name, status, published_at) VALUES
					(1, 'expired', 'SENT', now() - interval '2 hours'), (1, 'twin', 'NEW', NULL),
					(2, 'locked', 'SENT', now() - interval '2 hours'), (2, 'twin', 'NEW', NULL),
					(3, 'recent', 'SENT', now()),
					(4, 'pending', 'NEW', NULL),
					(5, 'zero', 'NEW', '0001-01-01'),
					(6, 'discarded', 'SENT', 'epoch'),
					(7, 'reset', 'NEW', now() - interval '2 hours')`)
				unlock := r.Lock(t, "outbox", "name = 'locked'")
				storetest.Must(t, deleteExpired(t, r, o))
				unlock()
				r.Expect(t, "SELECT name FROM outbox ORDER BY name", want)
			}

			r.ExpectGuardOf(t, "retention", func(o *table.Outbox) error { return deleteExpired(t, r, o) })

			// A whole batch of pending rows does not end the search. They fill more pages than one statement reads.
			r.Exec(t, fmt.Sprintf(`TRUNCATE outbox; INSERT INTO outbox (id, name, published_at)
				SELECT n, '', CASE WHEN n > %d THEN 'epoch'::timestamptz END FROM generate_series(1, 2 * %[1]d + 1) n`, retentionBatch))
			storetest.Must(t, deleteExpired(t, r, r.Outbox))
			r.Expect(t, "SELECT concat(count(*), '/', count(published_at)) FROM outbox", fmt.Sprint(retentionBatch, "/0"))

			// A batch of recent rows does, if the ids show that the later rows are newer.
			r.Exec(t, "UPDATE outbox SET published_at = now(); INSERT INTO outbox (id, name, published_at) VALUES (9999, 'last', 'epoch')")
			storetest.Must(t, deleteExpired(t, r, r.Outbox))
			r.Expect(t, "SELECT count(*) = 1 FROM outbox WHERE name = 'last'", fmt.Sprint(idType == "bigint"))
		})
	}
}

func TestPartitionsThatRetentionDrops(t *testing.T) {
	d := newDaily(t)
	name := d.old.Table.SQL()
	run := func(sql string) { d.db.Text(t, sql+"; SELECT 1") }
	run(d.insertSQL(2, "SENT"))

	for _, change := range []string{"status = 'NEW'", "status = 'DRAFT'", "status = NULL", "published_at = NULL", "published_at = now()"} {
		run("UPDATE outbox SET status = 'SENT', published_at = 'epoch'; UPDATE outbox SET " + change + " WHERE id = 2")
		d.partitions.expired = nil
		l, day := d.prepare(t)
		if found, err := d.partitions.scan(t.Context(), d.conn, day); err != nil || (!found.unpublished && found.recent == nil) {
			t.Errorf("with %s, the scan has found %+v, %v", change, found, err)
		}
		if removed, err := d.partitions.dropIfExpired(t.Context(), d.conn, l, day); removed || err != nil {
			t.Fatalf("with %s, the partition was dropped: %t, %v", change, removed, err)
		}
	}

	// These changes come between the scan and the drop.
	run("UPDATE outbox SET status = 'SENT', published_at = 'epoch'")
	l, day := d.prepare(t)
	bounds := d.db.Text(t, fmt.Sprint("SELECT pg_get_expr(relpartbound, oid) FROM pg_class WHERE oid = ", day.oid))
	detach := "ALTER TABLE outbox DETACH PARTITION " + name
	attach := "ALTER TABLE outbox ATTACH PARTITION " + name + " " + bounds
	for _, c := range []struct{ change, undo, recheck string }{
		{"UPDATE outbox SET status = 'NEW'", "UPDATE outbox SET status = 'SENT'", "false"},
		{"UPDATE outbox SET status = NULL", "UPDATE outbox SET status = 'SENT'", "true"},
		{"UPDATE outbox SET published_at = NULL", "UPDATE outbox SET published_at = 'epoch'", "true"},
		{detach, attach, "true"},
		{
			detach + "; CREATE TABLE archive (LIKE outbox) PARTITION BY RANGE (created_at); ALTER TABLE archive ATTACH PARTITION " + name + " " + bounds,
			"ALTER TABLE archive DETACH PARTITION " + name + "; " + attach, "true",
		},
		{
			"ALTER TABLE " + name + " RENAME TO kept; CREATE TABLE " + name + " PARTITION OF outbox FOR VALUES FROM (MINVALUE) TO ('2000-01-01')",
			"DROP TABLE " + name + "; ALTER TABLE kept RENAME TO " + d.old.Table.Name, "true",
		},
	} {
		run(c.change)
		d.dropLocked(t, l, day, c.recheck)
		if d.db.Text(t, "SELECT to_regclass('"+name+"') IS NULL") == "t" {
			t.Fatalf("the table was dropped after %s", c.change)
		}
		run(c.undo)
	}

	// The last check waits for the lock, although it would already fail.
	run("UPDATE outbox SET status = 'NEW'")
	writer, err := d.db.Connect(t).Begin(t.Context())
	storetest.Must(t, err)
	_, err = writer.Exec(t.Context(), "UPDATE outbox SET status = 'SENT'")
	storetest.Must(t, err)
	if _, err := d.partitions.dropLocked(t.Context(), d.conn, l, day, "true"); !postgres.IsTimeout(err) {
		t.Errorf("the drop did not wait for a writer: %v", err)
	}
	storetest.Must(t, writer.Commit(t.Context()))

	drop := func() (removed bool, err error) {
		d.partitions.expired[day.oid] = &expired{}
		for range 20 { // a busy machine can make it time out
			removed, err = d.partitions.dropIfExpired(t.Context(), d.conn, l, day)
			if !postgres.IsTimeout(err) {
				break
			}
		}
		return removed, err
	}

	d.partitions.outbox.OID = l.oid + 1
	_, err = drop()
	storetest.ExpectGuard(t, "the drop", err)

	d.partitions.outbox.OID = l.oid
	if removed, err := drop(); !removed || err != nil {
		t.Errorf("the expired partition was dropped: %t, %v", removed, err)
	}
}

// The rows at the boundary of two batches can share an id, because the primary key includes created_at.
func TestScanMissesNoRowBetweenBatches(t *testing.T) {
	d := newDaily(t)
	d.db.Exec(t, d.insertSQL(scanBatch+2, "SENT"))
	l, day := d.prepare(t)
	scan := func() scanResult {
		found, err := d.partitions.scanByID(t.Context(), d.conn, day)
		storetest.Must(t, err)
		return found
	}

	for _, id := range []int{scanBatch, scanBatch + 1} {
		d.db.Exec(t, fmt.Sprintf(`INSERT INTO outbox (id, status, created_at, published_at)
			SELECT id, CASE n WHEN 5 THEN 'DRAFT' ELSE 'SENT' END, created_at + n * interval '1 minute', published_at
			FROM outbox, generate_series(1, 9) n WHERE id = %d`, id))
		if !scan().unpublished {
			t.Errorf("the scan has missed a draft with the id %d", id)
		}
		d.db.Exec(t, "DELETE FROM outbox WHERE created_at > published_at")
	}

	found := scan()
	d.db.Exec(t, d.insertSQL(1, "DRAFT"))
	if found.unpublished || d.dropLocked(t, l, day, found.recheck) {
		t.Errorf("the partition was dropped with a draft that follows the scan %+v", found)
	}
}
