package replication

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/delivery"
	"walrelay/postgres/slot"
	"walrelay/replication/reread"
)

// Sessions use pgoutput protocol 2, with which PostgreSQL does not spill large transactions to disk,
// and read it through a walsender.Assembler. If that cannot deliver a transaction, the following
// sessions use protocol 1 until PostgreSQL will not decode that transaction again.

// maxRereadBytes limits the WAL that the return to protocol 2 makes PostgreSQL decode again, because
// new events wait for that.
const maxRereadBytes = 256 << 20

var (
	errToProtocol1 = &delivery.RestartError{Reason: delivery.ReasonProtocol, Routine: true, Text: "restarting the session with pgoutput protocol 1"}
	errToProtocol2 = &delivery.RestartError{Reason: delivery.ReasonProtocol, Routine: true, Text: "restarting the session to return to pgoutput protocol 2"}
)

// protocol is the choice of protocol for the next session. Its zero value selects protocol 2.
type protocol struct {
	fallback bool

	// until is the end of the WAL when the fallback's first session began, or 0 before that. Once
	// restart_lsn has reached it, the slot is past the transaction, and past any backlog of similar ones.
	until pglogrepl.LSN
}

// begin returns the options of START_REPLICATION for a session, and its value of until.
func (p *protocol) begin(walEnd pglogrepl.LSN) (options string, until pglogrepl.LSN) {
	if !p.fallback {
		return "proto_version '2', streaming 'on'", 0
	}
	p.until = min(cmp.Or(p.until, walEnd), walEnd) // a restore can rewind the WAL
	return "proto_version '1'", p.until
}

// end records how a session has ended. If the connection was lost in the middle of a block, streaming
// that transaction may have crashed the server, and would do so again.
func (p *protocol) end(err error, inBlock bool) {
	switch {
	case errors.Is(err, errToProtocol2):
		*p = protocol{}
	case inBlock && endedSilently(err):
		p.fallback = true
	}
}

// mayReturn reports whether a session with protocol 1 should make way for one with protocol 2.
func mayReturn(until pglogrepl.LSN, status slot.Status) bool {
	return until != 0 && status.Restart >= until && slot.Lag(status.Current, status.Restart) <= maxRereadBytes
}

// abortedSQL counts the XIDs that are not known to have survived. A subtransaction is "in progress" until
// the commit is visible, but "aborted" as soon as it is rolled back. The XIDs get the nearest epoch.
const abortedSQL = `/* walrelay:aborted */
SELECT count(*) FROM unnest($1::bigint[]) t (xid), (SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint) s (near)
WHERE coalesce(pg_xact_status((near + ((xid - near + 2147483648) & 4294967295) - 2147483648)::text::xid8), 'aborted') = 'aborted'`

// verifySubtransactions returns an error unless the subtransactions of a committed transaction have
// committed with it; see walsender.AssemblerOptions.
func verifySubtransactions(lookup *reread.Lookup, xids []uint32) error {
	var aborted int64
	err := lookup.Query(func(ctx context.Context, conn *pgx.Conn) error {
		return conn.QueryRow(ctx, abortedSQL, xids).Scan(&aborted)
	})
	switch {
	case err != nil:
		return fmt.Errorf("has subtransactions whose status is unknown: %w", err)
	case aborted > 0:
		return errors.New("has a subtransaction whose rollback PostgreSQL has not announced")
	}
	return nil
}

// maxLaterXIDs limits the work of rollbackSQL.
const maxLaterXIDs = 100_000

// rollbackSQL returns whether one of the XIDs after $1 is not known to have survived, or there are more than $2
// of them. An XID that has been rolled back is always below the xmax of a later snapshot.
const rollbackSQL = `/* walrelay:rollback */
SELECT CASE WHEN later > $2::bigint THEN true ELSE EXISTS (
  SELECT FROM generate_series(xmax - later, xmax - 1) t (xid) WHERE coalesce(pg_xact_status(xid::text::xid8), 'aborted') = 'aborted') END
FROM (SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint) s (xmax),
  LATERAL (SELECT ((xmax - $1::bigint + 2147483648) & 4294967295) - 2147483648 - 1) l (later)`

// verifyNoRollback returns an error if a subtransaction of xid may have been rolled back. PostgreSQL does not
// list the subtransactions, but their XIDs follow that of their parent. The rollback of an unrelated, later
// transaction therefore causes the error too.
func verifyNoRollback(lookup *reread.Lookup, xid uint32) error {
	var possible bool
	err := lookup.Query(func(ctx context.Context, conn *pgx.Conn) error {
		return conn.QueryRow(ctx, rollbackSQL, int64(xid), maxLaterXIDs).Scan(&possible)
	})
	switch {
	case err != nil:
		return fmt.Errorf("has a logical message whose status is unknown: %w", err)
	case possible:
		return errors.New("has a logical message, and a rollback to a savepoint cannot be ruled out")
	}
	return nil
}
