package inbox

import (
	"context"
	"fmt"
	"strings"
	"sync"
)

// serverID changes whenever the database may have lost commits.
type serverID struct {
	// Server has the server's start time and the path of the positions' table, because a database can be restored on a running server.
	Server string `json:"server"`
	// StatsReset changes if a backend crashes, which loses asynchronous commits but keeps the start time. It is empty if it is unknown.
	StatsReset string `json:"stats_reset,omitempty"`
}

// differs ignores an unknown StatsReset, which the receipts of release 0.17.0 lack.
func (id serverID) differs(other serverID) bool {
	known := id.StatsReset != "" && other.StatsReset != ""
	return id.Server != other.Server || (known && id.StatsReset != other.StatsReset)
}

// backendSQL returns serverID.Server, a slash and the backend's process id. Parameter n is the name of the positions' table.
func backendSQL(n int) string {
	return fmt.Sprintf("pg_catalog.concat(extract(epoch FROM pg_catalog.pg_postmaster_start_time()), ' ', "+
		"pg_catalog.pg_relation_filepath(pg_catalog.to_regclass($%d::pg_catalog.text)), '/', pg_catalog.pg_backend_pid())", n)
}

// statsResetSQL returns serverID.StatsReset. Crash recovery resets all statistics, and users seldom reset the archiver's.
// If PostgreSQL 14 cannot start its statistics collector, it turns track_counts off, and a read would wait for ten seconds.
const statsResetSQL = "SELECT pg_catalog.concat((SELECT extract(epoch FROM stats_reset) FROM pg_catalog.pg_stat_get_archiver() " +
	"WHERE pg_catalog.current_setting('track_counts')::boolean))"

// maxBackends limits the memory for the backends of closed connections.
const maxBackends = 1000

// backends remembers serverID.StatsReset, which is too slow for every claim on PostgreSQL 14. No backend survives a crash,
// so only a new one must read it. That also covers a connection that a pool or a proxy has replaced without an error.
type backends struct {
	mu         sync.Mutex
	statsReset string
	known      map[string]bool // the results of backendSQL that have read statsReset
	refused    bool            // the server does not let the role read it
}

func (b *backends) lookUp(backend string) (statsReset string, known bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.statsReset, b.refused || b.known[backend]
}

func (b *backends) add(backend, statsReset string) {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.known == nil || statsReset != b.statsReset || len(b.known) >= maxBackends {
		b.known = map[string]bool{}
	}
	b.statsReset = statsReset
	b.known[backend] = true
}

func (b *backends) refuse() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.refused = true
}

// on returns a copy of the inbox that writes only on that server, and otherwise fails with errServerChanged.
func (in *Inbox[Tx]) on(server serverID) *Inbox[Tx] {
	bound := *in
	bound.server = server
	return &bound
}

// call runs a SELECT that returns one value, and checks the server if the inbox is bound to one.
func (in *Inbox[Tx]) call(ctx context.Context, tx Tx, result any, query string, args ...any) error {
	if in.server == (serverID{}) {
		return in.row(ctx, tx, query, args...).Scan(result)
	}
	_, err := in.callAndIdentify(ctx, tx, result, query, args...)
	return err
}

// callAndIdentify is call, and returns the server. A separate statement would cost a round trip, and a proxy might send it to a standby.
// OFFSET makes PostgreSQL identify the server after the query, which may have waited for the locks of a restore.
func (in *Inbox[Tx]) callAndIdentify(ctx context.Context, tx Tx, result any, query string, args ...any) (serverID, error) {
	args = append(args, in.positionTable)
	query = "SELECT " + backendSQL(len(args)) + ", result FROM (" + query + " OFFSET 0) q (result)"
	var backend string
	if err := in.row(ctx, tx, query, args...).Scan(&backend, result); err != nil {
		return serverID{}, err
	}

	statsReset, err := in.statsReset(ctx, tx, backend)
	if err != nil {
		return serverID{}, err
	}

	server := serverID{Server: backend[:strings.LastIndexByte(backend, '/')], StatsReset: statsReset}
	if in.server != (serverID{}) && server != in.server {
		return serverID{}, errServerChanged
	}
	return server, nil
}

func (in *Inbox[Tx]) statsReset(ctx context.Context, tx Tx, backend string) (string, error) {
	statsReset, known := in.backends.lookUp(backend)
	if known {
		return statsReset, nil
	}

	err := in.row(ctx, tx, statsResetSQL).Scan(&statsReset)
	if isRefusal(markRefusal(err)) {
		in.backends.refuse()
		return "", errServerChanged // the transaction has aborted, and the caller must begin again
	}
	if err != nil {
		return "", err
	}

	in.backends.add(backend, statsReset)
	return statsReset, nil
}

// identify returns the server without calling a function of the inbox.
func (in *Inbox[Tx]) identify(ctx context.Context) (server serverID, err error) {
	err = in.begin(ctx, func(tx Tx) (err error) {
		server, err = in.callAndIdentify(ctx, tx, new(int), "SELECT 1")
		return err
	})
	return server, err
}
