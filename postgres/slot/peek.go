package slot

import (
	"cmp"
	"context"
	"fmt"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// decodeSQL returns a row for each message, so that the caller can tell whether the limit has ended the decoding.
const decodeSQL = `/* walrelay:peek */
SELECT CASE WHEN get_byte(data, 0) = ANY (ARRAY[ascii('B'), ascii('C'), ascii('R'), ascii('Y'), ascii('I')]) THEN data END
FROM pg_logical_slot_%s_binary_changes($1::text::name, $3::pg_lsn, nullif($4::int, 0), 'proto_version', '1', 'publication_names', quote_ident($2))`

// Peek passes the pgoutput messages of the inactive slot to f, up to an LSN, without advancing it. It has no timeout.
func (m *Manager) Peek(ctx context.Context, conn *pgx.Conn, until pglogrepl.LSN, f func(message []byte) error) error {
	return m.PeekInParts(ctx, conn, until, 0, f, func() error { return nil })
}

// PeekInParts is like Peek, but bounds what the server buffers: unless limit is 0, a part ends with the transaction that reaches
// that many messages. afterPart follows each part, and may use conn.
//
// A peek always begins at the slot's position. If one part is not enough, it therefore begins again with a temporary copy of the
// slot, which needs a free slot, and which the server drops after any failed statement.
func (m *Manager) PeekInParts(ctx context.Context, conn *pgx.Conn, until pglogrepl.LSN, limit int, f func([]byte) error, afterPart func() error) (err error) {
	if _, err := conn.Exec(ctx, "/* walrelay:peek-timeout */ SET statement_timeout = 0"); err != nil {
		return err
	}
	defer func() {
		_, resetErr := conn.Exec(ctx, "/* walrelay:peek-timeout */ RESET statement_timeout")
		err = cmp.Or(err, resetErr)
	}()

	denied := false // to the current role; asLoginRole would try that again, and so lose the copy
	run := func(step func() error) error {
		if !denied {
			err := step()
			denied = postgres.IsPermissionDenied(err)
			if !denied {
				return err
			}
		}
		return inLoginRole(ctx, conn, step)
	}
	readPart := func(function, name string) (more bool, err error) {
		var data []byte
		messages := 0
		err = run(func() error {
			rows, _ := conn.Query(ctx, fmt.Sprintf(decodeSQL, function), name, m.Names.Publication(), until, limit) // ForEachRow returns the error
			_, err := pgx.ForEachRow(rows, []any{&data}, func() error {
				messages++
				if data == nil {
					return nil
				}
				return f(data)
			})
			return err
		})
		if err != nil {
			return false, err
		}
		return limit > 0 && messages >= limit, afterPart()
	}

	more, err := readPart("peek", m.Names.Slot())
	if !more || err != nil {
		return err
	}

	copied := fmt.Sprintf("walrelay_search_%d", conn.PgConn().PID())
	err = run(func() error {
		_, err := conn.Exec(ctx, "SELECT pg_copy_logical_replication_slot($1::text::name, $2::text::name, true)", m.Names.Slot(), copied)
		return err
	})
	if err != nil {
		return fmt.Errorf("create a temporary copy of the slot: %w", err)
	}

	for more && err == nil {
		more, err = readPart("get", copied)
	}
	return cmp.Or(err, run(func() error {
		_, err := conn.Exec(ctx, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = $1", copied)
		return err
	}))
}
