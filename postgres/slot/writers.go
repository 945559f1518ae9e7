package slot

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/timing"
	"walrelay/postgres"
)

// Writer is an open write transaction. Any writer in the cluster delays the creation of a slot, and
// keeps every logical slot from releasing WAL.
type Writer struct {
	pid         int32
	user        string
	database    string
	application string
	since       *time.Time // nil if the role may not see it
	prepared    string     // the identifier of a prepared transaction

	xid string
}

func (w Writer) String() string {
	text := fmt.Sprintf("the transaction in pid %d of %q in database %q", w.pid, w.user, w.database)
	if w.pid == 0 {
		text = fmt.Sprintf("the prepared transaction %q of %q in database %q", w.prepared, w.user, w.database)
	}
	if w.application != "" {
		text += fmt.Sprintf(", application %q", w.application)
	}
	if w.since != nil {
		text += ", open since " + w.since.UTC().Format(time.DateTime) + " UTC"
	}
	return text
}

// Advice tells the operator how to end the transaction. sql does nothing once the session has moved
// on to another transaction, as a pooled connection soon does. It is empty for a prepared
// transaction, because its other participants may have committed.
func (w Writer) Advice() (text, sql string) {
	if w.pid == 0 {
		return "have its transaction manager finish it with COMMIT PREPARED or ROLLBACK PREPARED", ""
	}
	return "wait for it or, if it is abandoned, run as its role or an administrator:",
		fmt.Sprintf("SELECT pg_terminate_backend(%[1]d) FROM pg_stat_activity WHERE pid = %[1]d AND backend_xid = %[2]s", w.pid, postgres.Literal(w.xid))
}

// withAdvice describes the transaction and how to end it.
func (w Writer) withAdvice() string { return fmt.Sprintf("%s; %s", w, w.adviceText()) }

func (w Writer) adviceText() string {
	text, sql := w.Advice()
	if sql != "" {
		text += postgres.ShowSQL("%s", sql)
	}
	return text
}

const (
	minWriterAge   = 5 * time.Second // younger transactions are not reported
	sampleInterval = time.Second     // between the two samples of Writers
)

// Writers returns the oldest long-running write transactions, oldest first. The start time of another
// role's transaction may be hidden, so they are ordered by id and must appear in two samples.
func Writers(ctx context.Context, conn *pgx.Conn) ([]Writer, error) {
	seen, err := writers(ctx, conn)
	if err != nil {
		return nil, err
	}
	if len(seen) == 0 {
		return nil, nil
	}

	if err := timing.Sleep(ctx, sampleInterval); err != nil {
		return nil, err
	}

	now, err := writers(ctx, conn)
	isNew := func(w Writer) bool {
		return !slices.ContainsFunc(seen, func(was Writer) bool { return was.xid == w.xid })
	}
	return slices.DeleteFunc(now, isNew), err
}

// blocker describes the oldest write transaction in the cluster, and how to end it.
func blocker(ctx context.Context, conn *pgx.Conn) string {
	open, err := Writers(ctx, conn)
	if err != nil || len(open) == 0 {
		return "a write transaction (see pg_stat_activity, column backend_xid, and pg_prepared_xacts)"
	}
	return open[0].withAdvice()
}

func writers(ctx context.Context, conn *pgx.Conn) ([]Writer, error) {
	rows := postgres.Prepared(ctx, conn, `/* walrelay:writers */
SELECT xid::text, pid, coalesce(usename, '')::text, coalesce(datname, '')::text, coalesce(application_name, ''), xact_start, gid FROM (
  SELECT backend_xid AS xid, pid, usename, datname, application_name, xact_start, '' AS gid FROM pg_stat_activity
  WHERE backend_xid IS NOT NULL AND pid <> pg_backend_pid() AND coalesce(xact_start < clock_timestamp() - $1::interval, true)
  UNION ALL SELECT transaction, 0, owner, database, '', prepared, gid FROM pg_prepared_xacts) t
ORDER BY age(xid) DESC LIMIT 5`, minWriterAge)

	all, err := postgres.Collect(rows, scanWriter)
	if err != nil {
		return nil, fmt.Errorf("list open transactions: %w", err)
	}

	return all, nil
}

func scanWriter(row pgx.CollectableRow) (w Writer, err error) {
	err = row.Scan(&w.xid, &w.pid, &w.user, &w.database, &w.application, &w.since, &w.prepared)
	return w, err
}
