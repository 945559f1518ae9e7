package replication

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"log/slog"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// env is what all parts of a session know about their table and server. The Opening fills it in, and it is read-only afterwards.
type env struct {
	outbox  *table.Outbox
	deps    *delivery.Deps
	log     *slog.Logger
	metrics *metrics
	clock   *postgres.Clock // the server's

	statusInterval time.Duration
	fullBatch      int // rows per settle statement

	info      table.Info
	admission delivery.Session
	origin    origin
}

// origin describes the server and the slot at the start of the session.
type origin struct {
	walEnd        pglogrepl.LSN // end of the server's WAL
	serverStarted time.Time     // pg_postmaster_start_time()
	timeline      int32
	confirmed     pglogrepl.LSN // the slot's confirmed_flush_lsn
	pid           int32         // process id of this session's walsender

	protocol1Until pglogrepl.LSN // protocol.until; 0 with protocol 2
}

// settles reports whether published rows are marked or deleted. slotlifecycle.Deletes.WALOnly tells whether the table can replace the slot.
func (e *env) settles() bool { return e.outbox.AfterPublish != checkpoint.Keep }

// deletes reports whether published rows are removed.
func (e *env) deletes() bool { return e.outbox.AfterPublish == checkpoint.Delete }

// persistsProgress reports whether progress is stored, in PostgreSQL or on Kafka. If not, the
// tracker remembers as many published rows as it can hold, so that this process can skip them if
// PostgreSQL restarts and sends them again.
func (e *env) persistsProgress() bool {
	return e.admission.HasState || e.deps.Guarantee.Transactional()
}

// defersSettling reports whether settling may lag far behind publishing, with walrelay_state
// recording the published position meanwhile. Exactly-once cannot defer: its checkpoint record
// lists every unsettled row and is limited in size.
func (e *env) defersSettling() bool {
	return e.admission.HasState && e.settles() && !e.deps.Guarantee.Transactional()
}

// listsSettledRows reports whether checkpoint records must list a settled row until PostgreSQL has
// a position after it.
func (e *env) listsSettledRows() bool {
	return e.deps.Guarantee.Transactional() && e.admission.HasState
}

// stamp identifies the stream in a checkpoint record. Only a relay without walrelay_state relies on
// the record's position, and needs the server's start time to validate it.
func (e *env) stamp(record *checkpoint.Record) {
	record.Timeline = e.origin.timeline
	record.Source = e.sourceHash()
	record.Server = checkpoint.Row{}
	if !e.admission.HasState {
		record.Server = serverStamp(e.origin.serverStarted)
	}
}

// sourceHash hashes the publication and table names. A position counts the Insert messages within a
// transaction, so it is valid only for the same publication and table.
func (e *env) sourceHash() uint32 {
	h := fnv.New32a()
	fmt.Fprintf(h, "%s %s%s", e.outbox.Names.Publication(), e.outbox.Table, state.StreamSuffix(e.outbox))
	return h.Sum32()
}

// connectSameServer opens another SQL connection and verifies that it reaches the session's server.
// After a failover the same address can reach a different one.
func (e *env) connectSameServer(ctx context.Context) (*pgx.Conn, error) {
	conn, err := postgres.Connect(ctx, e.outbox.Database, 0)
	if err != nil {
		return nil, err
	}

	started, _, err := postgres.StartTimeAndLSN(ctx, conn)
	if err != nil {
		conn.Close(ctx)
		return nil, err
	}
	if !started.Equal(e.origin.serverStarted) {
		conn.Close(ctx)
		return nil, errors.New("an additional connection reached a different PostgreSQL server")
	}

	return conn, nil
}
