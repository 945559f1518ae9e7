package maintenance

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"

	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/daily"
	"walrelay/postgres/table"
)

const (
	// lockTimeout bounds both waiting for a table lock and holding it, because the application's
	// statements queue up meanwhile. Statements that take such a lock are sent in one message, so that the
	// server finishes them and releases it even if this process hangs.
	lockTimeout = "200ms"

	// lockWait bounds only the waiting. It is shorter, so that the error tells a busy table from a slow statement.
	lockWait = "180ms"

	// largeDefaultPages is the size from which reading the DEFAULT partition can exceed lockTimeout: 64 MiB.
	largeDefaultPages = 8192
)

// partitions creates future daily partitions and drops expired ones. It ignores partitioning
// schemes other than that of walrelay migrate. It is not safe for concurrent use.
type partitions struct {
	outbox   table.Outbox
	keep     time.Duration // OUTBOX_RETENTION
	isLeader func() bool
	empty    func(context.Context, *pgx.Conn, *layout, partition) error // retention.emptyPartition
	log      *slog.Logger

	rows               rowConditions
	creating, dropping timeouts

	expired map[uint32]*expired  // by the OID of the partition
	covered map[string]bool      // partition names whose day overlaps an existing partition
	refused map[string]bool      // days whose partition cannot be created; already logged
	warned  bool                 // the shortage of future partitions has been logged
	ahead   *prometheus.GaugeVec // has no series unless the table has daily partitions
	dropped prometheus.Counter
}

func newPartitions(o Options) *partitions {
	p := &partitions{outbox: o.Outbox, keep: o.Retention, isLeader: o.IsLeader, log: o.Log, covered: map[string]bool{}, refused: map[string]bool{},
		ahead: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Name: "walrelay_retention_partitions_ahead", Help: "Consecutive days after today that have a partition. Absent without daily partitions."}, nil),
		dropped: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "walrelay_retention_partitions_dropped_total", Help: "Daily partitions dropped after OUTBOX_RETENTION."}),
	}

	o.Registry.MustRegister(leaderGauge{p.ahead, o.IsStandby})
	if p.keep > 0 {
		o.Registry.MustRegister(p.dropped)
	}
	return p
}

// layout describes a table with daily partitions at the server time now.
type layout struct {
	oid              uint32
	now              time.Time
	owner            string
	superuser        bool                 // the owner is a superuser
	days             map[string]partition // by name
	defaultPartition *outbox.Table        // nil if there is none
	largeDefault     bool                 // according to the statistics
	hasOthers        bool                 // a partition is neither daily nor the DEFAULT one
}

// partition holds the rows of one day.
type partition struct {
	oid   uint32
	table outbox.Table
	end   time.Time // exclusive upper bound
}

// read returns the layout, or nil if the table has no daily partitions.
func (p *partitions) read(ctx context.Context, conn *pgx.Conn) (*layout, error) {
	l, err := p.readCatalog(ctx, conn)
	if l == nil || len(l.days) == 0 {
		return nil, err
	}
	return l, nil
}

// readCatalog returns the layout, or nil if the table is not partitioned by ranges of created_at.
func (p *partitions) readCatalog(ctx context.Context, conn *pgx.Conn) (*layout, error) {
	l := &layout{days: map[string]partition{}}
	var byTime bool
	err := postgres.Prepared(ctx, conn, `/* walrelay:layout */
SELECT c.oid, statement_timestamp(), r.rolname::text, r.rolsuper, p.partstrat = 'r' AND p.partnatts = 1
	AND coalesce(a.attname = $2 AND a.atttypid = 'timestamptz'::regtype, false)
FROM pg_partitioned_table p JOIN pg_class c ON c.oid = p.partrelid JOIN pg_roles r ON r.oid = c.relowner
LEFT JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum = p.partattrs[0]
WHERE c.oid = to_regclass($1)`, p.outbox.Table.SQL(), p.outbox.Columns.CreatedAt).Scan(&l.oid, &l.now, &l.owner, &l.superuser, &byTime)
	if errors.Is(err, pgx.ErrNoRows) || err == nil && !byTime {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list the partitions of %s: %w", p.outbox.Table, err)
	}

	rows := postgres.Prepared(ctx, conn, `/* walrelay:partitions */
SELECT c.oid, n.nspname::text, c.relname::text, pg_get_expr(c.relpartbound, c.oid), c.relpages, c.relkind = 'r'
FROM pg_inherits i JOIN pg_class c ON c.oid = i.inhrelid JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE i.inhparent = $1 AND NOT i.inhdetachpending`, l.oid)

	var found partition
	var bound string
	var pages int
	var plain bool
	err = rows.ForEach([]any{&found.oid, &found.table.Schema, &found.table.Name, &bound, &pages, &plain}, func() error {
		day, isDay := daily.ParseDay(p.outbox.Table, p.outbox.Columns, found.table, bound)
		switch {
		case plain && bound == "DEFAULT":
			l.defaultPartition = new(found.table)
			l.largeDefault = pages >= largeDefaultPages
		case plain && isDay:
			found.end = day.Start.AddDate(0, 0, 1)
			l.days[found.table.Name] = found
		default:
			l.hasOthers = true
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list the partitions of %s: %w", p.outbox.Table, err)
	}

	return l, nil
}

// assumeOwner switches to the table owner's role, so that new partitions have the same owner. The
// check before a drop must see every row, so it also turns off row security and selects READ
// COMMITTED, which sees commits made while waiting for the lock.
func (p *partitions) assumeOwner(ctx context.Context, conn *pgx.Conn, l *layout) error {
	_, err := postgres.QuerySimple(ctx, conn.PgConn(), "/* walrelay:owner */ SET default_transaction_isolation = 'read committed'; SET row_security = off; SET "+
		"enable_seqscan = off; SET jit = off; SET ROLE "+postgres.Ident(l.owner))
	return p.explainOwnerError(err, l)
}

// CheckOwner returns a *postgres.FatalError if the outbox has daily partitions, and the role of conn cannot
// act as their owner. Retention needs no ownership for any other table. It leaves the session unchanged.
func CheckOwner(ctx context.Context, conn *pgx.Conn, o table.Outbox) error {
	p := &partitions{outbox: o}
	l, err := p.read(ctx, conn)
	if l == nil {
		return err
	}

	return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, "SET LOCAL ROLE "+postgres.Ident(l.owner))
		return p.explainOwnerError(err, l)
	})
}

// explainOwnerError adds the fix if SET ROLE was denied. It returns other errors, and nil, unchanged.
func (p *partitions) explainOwnerError(err error, l *layout) error {
	if !postgres.IsPermissionDenied(err) {
		return err
	}

	user := p.outbox.Database.User
	remedy := postgres.ShowSQL("GRANT %s TO %s", postgres.Ident(l.owner), postgres.Ident(user))
	if l.superuser {
		remedy = fmt.Sprintf("its owner is a superuser, so give the table and each partition to another role (ALTER TABLE %s OWNER TO …) "+
			"that may CREATE in schema %s, and grant that one to %s",
			p.outbox.Table.SQL(), postgres.Ident(p.outbox.Table.Schema), postgres.Ident(user))
	}

	return &postgres.FatalError{
		Reason: fmt.Sprintf("role %q is not a member of %q, which owns table %s: only the owner can create and drop partitions", user, l.owner, p.outbox.Table),
		Remedy: remedy, Err: err,
	}
}
