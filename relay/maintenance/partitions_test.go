package maintenance

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/prometheus/client_golang/prometheus"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/daily"
	"walrelay/postgres/table"
	"walrelay/test/harness"
	"walrelay/test/storetest"
)

func TestMain(m *testing.M) { os.Exit(harness.Run(m)) }

// dailyTable is an outbox with a status column, a DEFAULT partition and one expired partition.
type dailyTable struct {
	*retention
	db   *harness.Database
	conn *pgx.Conn
	old  daily.Day
}

func newDaily(t *testing.T) *dailyTable {
	db := harness.Postgres(t).Database(t)
	db.Exec(t, `CREATE TABLE outbox (id bigserial, event_id uuid, status text, created_at timestamptz DEFAULT now(), published_at timestamptz,
			PRIMARY KEY (id, created_at)) PARTITION BY RANGE (created_at);
		CREATE INDEX outbox_pending ON outbox (id) WHERE status = 'NEW';
		CREATE TABLE outbox_default PARTITION OF outbox DEFAULT WITH (autovacuum_enabled = false)`)

	box, err := table.NewOutbox(db.URL(), outbox.Config{Table: "public.outbox",
		Columns: outbox.Columns{ID: "id", EventID: "event_id", CreatedAt: "created_at", PublishedAt: "published_at"}}, checkpoint.Mark, nil)
	if err != nil {
		t.Fatal(err)
	}
	box.Pending = "status=NEW"
	box.Published = "status=SENT"

	d := &dailyTable{db: db, conn: db.Connect(t), old: daily.NewDay(box.Table, box.Columns, time.Now().AddDate(0, 0, -5))}
	d.retention = newRetention(Options{Outbox: box, Retention: 24 * time.Hour, IsLeader: func() bool { return true },
		Registry: prometheus.NewRegistry(), Log: slog.New(slog.DiscardHandler)})
	db.Exec(t, d.old.SQL()+"; ALTER TABLE "+d.old.Table.SQL()+" SET (autovacuum_enabled = false)")
	return d
}

// insertSQL adds n rows to the expired partition.
func (d *dailyTable) insertSQL(n int, status string) string {
	return fmt.Sprintf("INSERT INTO outbox (status, created_at, published_at) SELECT '%s', '%[2]s', '%[2]s' FROM generate_series(1, %d)",
		status, d.old.Start.Format(time.RFC3339), n)
}

// prepare starts a round, without creating partitions.
func (d *dailyTable) prepare(t *testing.T) (*layout, partition) {
	t.Helper()
	storetest.Must(t, d.retention.prepare(t.Context(), d.conn))
	d.partitions.rows = d.rows

	l, err := d.partitions.read(t.Context(), d.conn)
	if l == nil {
		t.Fatalf("the table does not count as daily (%v)", err)
	}
	if err := d.partitions.assumeOwner(t.Context(), d.conn, l); err != nil {
		t.Fatal(err)
	}

	day := l.days[d.old.Table.Name]
	if d.partitions.expired == nil {
		d.partitions.expired = map[uint32]*expired{day.oid: {}}
	}
	return l, day
}

// rowsRead runs f in a transaction that it rolls back, and returns how many rows of the partition f has read.
func (d *dailyTable) rowsRead(t *testing.T, day partition, f func()) int {
	t.Helper()
	tx, err := d.conn.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer tx.Rollback(t.Context())

	var indexes []uint32
	if err := tx.QueryRow(t.Context(), "SELECT array_agg(indexrelid) FROM pg_index WHERE indrelid = $1", day.oid).Scan(&indexes); err != nil {
		t.Fatal(err)
	}
	count := func() (n int) {
		err := tx.QueryRow(t.Context(), "SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM unnest($1::oid[]) oid", append(indexes, day.oid)).Scan(&n)
		if err != nil {
			t.Fatal(err)
		}
		return n
	}

	before := count()
	storetest.Must(t, d.conn.PgConn().Exec(t.Context(), "SAVEPOINT f").Close())
	f()
	storetest.Must(t, d.conn.PgConn().Exec(t.Context(), "ROLLBACK TO f").Close()) // undoes its error or its time limits, but keeps the counters
	return count() - before
}

// dropLocked repeats the drop if a busy machine makes it time out.
func (d *dailyTable) dropLocked(t *testing.T, l *layout, day partition, recheck string) bool {
	t.Helper()
	for attempt := 0; ; attempt++ {
		removed, err := d.partitions.dropLocked(t.Context(), d.conn, l, day, recheck)
		if err == nil {
			return removed
		}
		if !postgres.IsTimeout(err) || attempt == 20 {
			t.Fatal(err)
		}
	}
}

const largeRows = scanBatch + 100 // for two batches

// The drop sees a row that has become neither pending nor published since the scan, whatever the type of the ids.
func TestDropSeesLateDraft(t *testing.T) {
	d := newDaily(t)
	d.db.Exec(t, "ALTER TABLE "+d.old.Table.SQL()+" SET (fillfactor = 10); "+d.insertSQL(largeRows, "SENT"))

	for id, change := range map[string]string{"id": "UPDATE outbox SET status = 'DRAFT' WHERE id = 7", "event_id": d.insertSQL(1, "DRAFT")} {
		d.outbox.Columns.ID = id
		l, day := d.prepare(t)
		found, err := d.partitions.scan(t.Context(), d.conn, day)
		if err != nil || found.unpublished {
			t.Fatalf("the scan found %+v, %v", found, err)
		}

		d.db.Exec(t, change)
		if d.dropLocked(t, l, day, found.recheck) {
			t.Fatalf("the partition was dropped after %s", change)
		}
		d.db.Exec(t, "DELETE FROM outbox WHERE status = 'DRAFT'")
	}
}

// If the rows cannot be read under the lock in time, they are deleted individually, and a late draft still keeps the partition.
func TestSlowDropEmptiesThePartition(t *testing.T) {
	d := newDaily(t)
	d.db.Exec(t, d.insertSQL(50, "SENT"))
	l, day := d.prepare(t)
	d.partitions.rows.published += " AND pg_sleep(0.005) IS NOT NULL"

	for attempt := 0; !d.partitions.expired[day.oid].large; attempt++ { // a busy machine can delay the locks
		if removed, err := d.partitions.dropIfExpired(t.Context(), d.conn, l, day); removed || !postgres.IsTimeout(err) || attempt == 20 {
			t.Fatalf("removed is %v, with error %v", removed, err)
		}
	}

	d.partitions.dropping = timeouts{slow: 1}
	d.partitions.empty = func(ctx context.Context, conn *pgx.Conn, l *layout, day partition) error { // it follows the scan
		d.db.Exec(t, "UPDATE outbox SET status = 'DRAFT' WHERE id = 7")
		return d.emptyPartition(ctx, conn, l, day)
	}
	if removed, err := d.partitions.dropIfExpired(t.Context(), d.conn, l, day); removed || (err != nil && !postgres.IsTimeout(err)) {
		t.Fatalf("removed is %v, with error %v", removed, err)
	}
	if left := d.db.Text(t, "SELECT string_agg(status, ' ') FROM outbox"); left != "DRAFT" {
		t.Fatalf("the rows %s are left, want DRAFT", left)
	}

	d.db.Exec(t, "UPDATE outbox SET status = 'SENT'; ALTER TABLE outbox DETACH PARTITION "+day.table.SQL())
	storetest.Must(t, d.emptyPartition(t.Context(), d.conn, l, day))
	if n := d.db.Text(t, "SELECT count(*) FROM "+day.table.SQL()); n != "1" {
		t.Errorf("the detached partition has %s rows, want 1", n)
	}
}

// Without a status, the drop reads only a few rows under its lock, and still sees the new and the pending ones.
func TestDropOfLargePartition(t *testing.T) {
	d := newDaily(t)
	d.outbox.Pending = ""
	d.outbox.Published = ""
	d.db.Exec(t, "CREATE INDEX ON outbox (id) WHERE published_at IS NULL")
	d.db.Exec(t, d.insertSQL(largeRows, "SENT")+"; ANALYZE outbox")
	l, day := d.prepare(t)

	found, err := d.partitions.scan(t.Context(), d.conn, day)
	if err != nil || found.unpublished || found.recent != nil {
		t.Fatalf("the scan found %+v, %v", found, err)
	}

	zeroTime := d.insertSQL(1, "NEW") + "; UPDATE outbox SET published_at = '-infinity' WHERE status = 'NEW'"
	for _, change := range []string{zeroTime, "UPDATE outbox SET status = 'NEW', published_at = NULL WHERE id = 7"} {
		d.db.Exec(t, change)
		if d.dropLocked(t, l, day, found.recheck) {
			t.Fatalf("the partition was dropped after %s", change)
		}
		d.db.Exec(t, "UPDATE outbox SET status = 'SENT', published_at = created_at WHERE status <> 'SENT'")
	}

	// With a late zero time, the drop runs both of its checks and keeps the partition, whose counters can then be read.
	d.db.Exec(t, zeroTime)
	var n int
	for range 20 { // a busy machine can make it time out
		n = d.rowsRead(t, day, func() { _, err = d.partitions.dropLocked(t.Context(), d.conn, l, day, found.recheck) })
		if !postgres.IsTimeout(err) {
			break
		}
	}
	if err != nil || n == 0 || n > 20 {
		t.Errorf("the drop read %d rows under its lock, with error %v", n, err)
	}

	d.db.Exec(t, "DELETE FROM outbox WHERE status = 'NEW'")
	if !d.dropLocked(t, l, day, found.recheck) {
		t.Error("the partition was not dropped")
	}
}

// A row in the last batch of the scan keeps its partition, which the next round does not read again.
func TestKeptPartitionIsScannedOnce(t *testing.T) {
	d := newDaily(t)
	d.db.Exec(t, d.insertSQL(largeRows, "SENT")+"; ANALYZE outbox")

	for _, change := range []string{"status = 'DRAFT'", "status = 'SENT', published_at = now()"} {
		d.db.Exec(t, fmt.Sprintf("UPDATE outbox SET %s WHERE id = %d", change, largeRows))
		d.partitions.expired = nil

		for round, wantScan := range []bool{true, false} {
			l, day := d.prepare(t)
			n := d.rowsRead(t, day, func() {
				if removed, err := d.partitions.dropIfExpired(t.Context(), d.conn, l, day); removed || err != nil {
					t.Fatalf("%s: removed is %v, with error %v", change, removed, err)
				}
			})
			if wantScan && n < largeRows || !wantScan && n > 0 {
				t.Errorf("%s: round %d read %d rows", change, round, n)
			}
		}
	}
}

// While a transaction blocks the drop, the partition is not scanned again. Once it has ended, its changes are seen.
func TestBlockedDropScansAgain(t *testing.T) {
	d := newDaily(t)
	d.db.Exec(t, d.insertSQL(largeRows, "SENT")+"; ANALYZE outbox; "+daily.NewDay(d.outbox.Table, d.outbox.Columns, time.Now()).SQL())
	l, day := d.prepare(t)

	blocker, err := d.db.Connect(t).Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := blocker.Exec(t.Context(), "SELECT FROM outbox LIMIT 1"); err != nil {
		t.Fatal(err)
	}

	batches := 0
	d.partitions.isLeader = func() bool { batches++; return true } // called once for the partition, and once for each batch
	for round, want := range []int{3, 1} {
		batches = 0
		if err := d.partitions.drop(t.Context(), d.conn, l); !postgres.IsTimeout(err) || batches != want {
			t.Fatalf("round %d: %d checks of the leadership, want %d; error %v", round, batches, want, err)
		}
	}

	if _, err := blocker.Exec(t.Context(), "UPDATE outbox SET status = 'DRAFT' WHERE id = 1"); err != nil {
		t.Fatal(err)
	}
	if err := blocker.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
	if removed, err := d.partitions.dropIfExpired(t.Context(), d.conn, l, day); removed || (err != nil && !postgres.IsTimeout(err)) {
		t.Errorf("removed is %v, with error %v", removed, err)
	}
}

// If no partition can be created, the last one stays, its rows expire, and the timeouts become a failure after an hour.
func TestLastPartitionStays(t *testing.T) {
	d := newDaily(t)
	d.db.Exec(t, d.insertSQL(10, "SENT"))
	d.partitions.creating = timeouts{since: time.Now(), last: &pgconn.PgError{Code: pgerrcode.QueryCanceled}, retryAt: time.Now().Add(time.Hour)}

	if err := d.roundOn(t.Context(), d.conn); err != nil {
		t.Fatal(err)
	}
	if n := d.db.Text(t, "SELECT count(*) FROM "+d.old.Table.SQL()); n != "0" {
		t.Errorf("%s expired rows are left", n)
	}

	reader, err := d.db.Connect(t).Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := reader.Exec(t.Context(), "SELECT FROM outbox"); err != nil {
		t.Fatal(err)
	}

	for attempt := 0; attempt < 20 && !postgres.IsLockTimeout(err); attempt++ { // a busy machine can report the other timeout
		d.partitions.creating = timeouts{since: time.Now().Add(-2 * timeoutTolerance), last: d.partitions.creating.last}
		err = d.roundOn(t.Context(), d.conn)
	}

	fatal, ok := errors.AsType[*postgres.FatalError](err)
	if !ok || !strings.Contains(fatal.Reason, "other transactions keep locks") {
		t.Fatalf("the round returned %v", err)
	}

	for part, isSQL := range postgres.SplitSQL(fatal.Remedy) {
		if !isSQL {
			continue
		}
		pids := d.db.Text(t, "SELECT string_agg(pid::text, ' ') FROM ("+strings.TrimSuffix(part, ";")+") t")
		if want := fmt.Sprint(reader.Conn().PgConn().PID()); pids != want {
			t.Errorf("the remedy lists the processes %s, want %s", pids, want)
		}
	}
}

// A table that has moved on to another scheme keeps its last daily partition, and the rows of its other partitions still expire.
func TestRowsExpireBesideTheLastPartition(t *testing.T) {
	d := newDaily(t)
	next := d.old.Start.AddDate(0, 0, 1).Format(time.RFC3339)
	d.db.Exec(t, fmt.Sprintf(`CREATE TABLE outbox_rest PARTITION OF outbox FOR VALUES FROM ('%[1]s') TO (MAXVALUE);
		INSERT INTO outbox (status, created_at, published_at) VALUES ('SENT', '%[1]s', '%[1]s'), ('NEW', '%[1]s', NULL)`, next))

	if err := d.roundOn(t.Context(), d.conn); err != nil {
		t.Fatal(err)
	}
	if left := d.db.Text(t, "SELECT string_agg(status, ' ') FROM outbox"); left != "NEW" {
		t.Errorf("the rows %s are left, want NEW", left)
	}
}

func TestTimeouts(t *testing.T) {
	for _, c := range []struct {
		code     string
		attempts int
	}{{pgerrcode.LockNotAvailable, 61}, {pgerrcode.QueryCanceled, 6}} {
		var tracked timeouts
		attempts := 0
		start := time.Now()
		for minute := range 61 {
			now := start.Add(time.Duration(minute) * time.Minute)
			err := tracked.postponed(now)
			if err == nil {
				attempts++
				err = tracked.add(now, &pgconn.PgError{Code: c.code})
			}
			if err := tracked.failure(now, err); (err != nil) != (minute == 60) {
				t.Errorf("%s: the failure in minute %d is %v", c.code, minute, err)
			}
		}

		if attempts != c.attempts {
			t.Errorf("%s: %d attempts in an hour, want %d", c.code, attempts, c.attempts)
		}
		if err := tracked.failure(start.Add(time.Hour), nil); err != nil || tracked != (timeouts{}) {
			t.Errorf("%s: after a success, the state is %+v, %v", c.code, tracked, err)
		}
	}
}

// CheckPartitions names each obstacle, and the manual's procedure creates partitions without reading the DEFAULT partition for each.
func TestLargeDefaultPartition(t *testing.T) {
	d := newDaily(t)
	expect := func(want string) {
		t.Helper()
		if err := CheckPartitions(t.Context(), d.conn, d.outbox); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	expect("<nil>")

	d.db.Exec(t, fmt.Sprintf(`INSERT INTO outbox (status) SELECT 'SENT' FROM generate_series(1, 1000);
		UPDATE pg_class SET relpages = %d WHERE relname = 'outbox_default'`, largeDefaultPages))
	expect("requires reading the whole default partition public.outbox_default")
	d.db.Exec(t, "DROP TABLE "+d.old.Table.SQL())
	expect("has only its default partition")

	page, err := os.ReadFile("../../docs/advanced/high-volume-tables.md")
	if err != nil {
		t.Fatal(err)
	}
	_, procedure, _ := strings.Cut(string(page), "### A large default partition")
	_, procedure, _ = strings.Cut(procedure, "```sql\n")
	procedure, _, _ = strings.Cut(procedure, "```")
	procedure = strings.Replace(procedure, "'1 hour'", "'0'", 1) // in the last hour of a day, it would omit the next one
	block, last, _ := strings.Cut(procedure, "END $$;")
	settings, block, _ := strings.Cut(block, "DO $$")

	// Each scan that a constraint makes unnecessary is reported at this level.
	skipped := 0
	cfg := d.conn.Config()
	cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
		if strings.Contains(n.Message, `default partition "outbox_default" is implied by existing constraints`) {
			skipped++
		}
	}
	operator, err := pgx.ConnectConfig(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer operator.Close(t.Context())

	for _, sql := range []string{settings + "SET client_min_messages = debug1", "DO $$" + block + "END $$"} {
		if _, err := operator.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}
	if created := d.db.Text(t, "SELECT count(*) - 1 FROM pg_inherits WHERE inhparent = 'outbox'::regclass"); skipped == 0 || created != fmt.Sprint(skipped) {
		t.Errorf("%s partitions were created, and %d scans skipped", created, skipped)
	}

	expect("still has the constraint")
	d.db.Exec(t, last)
	if l, _ := d.prepare(t); len(l.days) <= daily.DaysAhead {
		t.Errorf("the relay recognizes %d daily partitions", len(l.days))
	}
	expect("<nil>")
}
