package leader

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// Replicas divide pipelines and shards among themselves with three more kinds of advisory lock,
// all held on one connection per process and database. These only decide which replica runs a
// relay. The relay still needs its Lock to publish, so a disagreement cannot affect delivery.
const (
	replicaNamespace   = 0x7773 // shared: identifies the process that owns the connection
	candidateNamespace = 0x7774 // shared: the process is able to run a unit
	assigneeNamespace  = 0x7775 // exclusive: the process runs a unit

	idBits = 48
	idMask = 1<<idBits - 1
)

// Replica identifies a process in all of its databases. Zero means none.
type Replica int64

// NewReplica returns a random identifier.
func NewReplica() Replica { return Replica(1 + rand.Int64N(idMask)) }

// Unit identifies a table, or one of its shards, within a database.
type Unit int64

// NewUnit derives the identifier from the table's name, because the table may not exist yet.
func NewUnit(table string, shard, shards int) Unit {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %d %d", table, shard, shards))
	return Unit(binary.BigEndian.Uint64(sum[:]) & idMask)
}

// Placement is the state of one unit.
type Placement struct {
	Assignee   Replica
	Candidates []Replica // sorted

	held Bid // by the connection that read it; a replica has one for each DATABASE_URL
}

// Join attributes the locks of conn to r.
func (r Replica) Join(ctx context.Context, conn *pgx.Conn) error {
	if _, err := postgres.Exec(ctx, conn, "/* walrelay:join */ SELECT pg_advisory_lock_shared($1)", replicaNamespace<<idBits|int64(r)); err != nil {
		return fmt.Errorf("register the replica: %w", err)
	}
	return nil
}

// Placements returns every unit of the database that has an assignee or a candidate.
func Placements(ctx context.Context, conn *pgx.Conn) (map[Unit]Placement, error) {
	rows := postgres.Prepared(ctx, conn, `/* walrelay:placements */
WITH held AS MATERIALIZED (
  SELECT pid, classid::bigint >> 16 AS kind, (classid::bigint & 65535) << 32 | objid::bigint AS id FROM pg_locks
  WHERE locktype = 'advisory' AND objsubid = 1 AND granted AND database = (SELECT oid FROM pg_database WHERE datname = current_database())),
replicas AS MATERIALIZED (SELECT pid, id FROM held WHERE kind = $1)
SELECT u.id, r.id, u.kind = $3, pid = pg_backend_pid() FROM held u JOIN replicas r USING (pid) WHERE u.kind IN ($2, $3) ORDER BY r.id`,
		replicaNamespace, candidateNamespace, assigneeNamespace)

	var (
		unit          Unit
		replica       Replica
		assigned, own bool
	)

	all := make(map[Unit]Placement)
	err := rows.ForEach([]any{&unit, &replica, &assigned, &own}, func() error {
		p := all[unit]
		if assigned {
			p.Assignee = replica
			p.held.Assignee = own
		} else {
			p.Candidates = slices.Compact(append(p.Candidates, replica))
			p.held.Candidate = p.held.Candidate || own
		}

		all[unit] = p
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("read the assignments of the replicas: %w", err)
	}

	return all, nil
}

// Bid is the set of locks that a replica wants for one unit.
type Bid struct{ Candidate, Assignee bool }

// Submit releases the locks of conn that bids does not ask for, and tries to take those that are missing. It reports whether
// there was anything to do. current must be the latest result of Placements. Call that again to learn which locks were granted.
func Submit(ctx context.Context, conn *pgx.Conn, current map[Unit]Placement, bids map[Unit]Bid) (changed bool, err error) {
	var batch pgx.Batch
	call := func(needed bool, function string, namespace int64, u Unit) {
		if needed {
			batch.Queue("/* walrelay:bid */ SELECT "+function+"($1::bigint)", namespace<<idBits|int64(u))
		}
	}
	for u, p := range current {
		call(!bids[u].Candidate && p.held.Candidate, "pg_advisory_unlock_shared", candidateNamespace, u)
		call(!bids[u].Assignee && p.held.Assignee, "pg_advisory_unlock", assigneeNamespace, u)
	}

	for u, bid := range bids {
		call(bid.Candidate && !current[u].held.Candidate, "pg_try_advisory_lock_shared", candidateNamespace, u)
		call(bid.Assignee && current[u].Assignee == 0, "pg_try_advisory_lock", assigneeNamespace, u)
	}

	if batch.Len() == 0 {
		return false, nil
	}

	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	if err := conn.SendBatch(ctx, &batch).Close(); err != nil {
		return false, fmt.Errorf("update the assignments of this replica: %w", err)
	}

	return true, nil
}
