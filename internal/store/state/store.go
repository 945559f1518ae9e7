package state

import (
	"context"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/internal/store/table"
)

// Store is where a streaming session keeps its state. Table implements it with walrelay_state, and
// None without.
type Store interface {
	// Persistent reports whether the next session can read what this one writes.
	Persistent() bool

	// Open reads the state and returns the store for one session. If the table is missing or
	// inaccessible, that store is None, and unavailable gives the reason.
	Open(ctx context.Context, conn *pgx.Conn, v table.Info) (store Store, s State, unavailable string, err error)

	WriteState(ctx context.Context, lockHolder *pgconn.PgConn, v table.Info, s State) error
	ReadProgress(ctx context.Context, conn *pgx.Conn, v table.Info, stream string) (*Progress, error)
	ClaimProgress(ctx context.Context, lockHolder *pgconn.PgConn, v table.Info, p Progress, stream string) (claimed bool, err error)
	WriteSlot(ctx context.Context, conn *pgx.Conn, v table.Info, r SlotRecord) (limit pglogrepl.LSN, err error)
	NextSnapshotChunk(ctx context.Context, conn *pgx.Conn, v table.Info) (*SnapshotChunk, error)
}

// Persistent implements Store.
func (Table) Persistent() bool { return true }

// Open implements Store.
func (t Table) Open(ctx context.Context, conn *pgx.Conn, v table.Info) (Store, State, string, error) {
	s, unavailable, err := t.ReadState(ctx, conn, v)
	if !s.Persistent() {
		return None{}, s, unavailable, err
	}
	return t, s, "", err
}

// None discards all writes, so the slot is the only position in PostgreSQL. A relay uses it if
// walrelay_state is unavailable, and walrelay compare always does.
type None struct{}

func (None) Persistent() bool { return false }

func (None) Open(context.Context, *pgx.Conn, table.Info) (Store, State, string, error) {
	return None{}, State{}, "", nil
}

func (None) WriteState(context.Context, *pgconn.PgConn, table.Info, State) error { return nil }

// ReadProgress returns nil, whereas Table returns a zero Progress if it has none.
func (None) ReadProgress(context.Context, *pgx.Conn, table.Info, string) (*Progress, error) {
	return nil, nil
}

func (None) ClaimProgress(context.Context, *pgconn.PgConn, table.Info, Progress, string) (bool, error) {
	return true, nil
}

func (None) WriteSlot(context.Context, *pgx.Conn, table.Info, SlotRecord) (pglogrepl.LSN, error) {
	return 0, nil
}

func (None) NextSnapshotChunk(context.Context, *pgx.Conn, table.Info) (*SnapshotChunk, error) {
	return nil, nil
}
