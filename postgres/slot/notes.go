package slot

import (
	"context"
	"fmt"
	"strconv"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// PostgreSQL saves a slot only occasionally, so a restart can move it back. A relay without
// walrelay_state can note the confirmed LSN in the WAL instead, as a logical message. Like a row of
// that table, a note follows the writes that it describes, so it also holds after a restore.

const (
	notePrefix = "walrelay"

	// maxNoteSearch bounds the result that the server buffers for LastNote, in messages.
	maxNoteSearch = 1_000_000
)

// Note records that the slot may advance to lsn. It does nothing if the role may not emit messages.
func (m *Manager) Note(ctx context.Context, conn *pgx.Conn, lsn pglogrepl.LSN) error {
	note := fmt.Sprintf("%s %016X", m.Names.Slot(), uint64(lsn))
	_, err := postgres.Exec(ctx, conn, "/* walrelay:emit-note */ SELECT pg_logical_emit_message(true, $1, $2::text)", notePrefix, note)
	if err != nil && !postgres.IsPermissionDenied(err) {
		return fmt.Errorf("note the position of slot %q in the WAL: %w", m.Names.Slot(), err)
	}
	return nil
}

// LastNote returns the highest LSN among the notes that the inactive slot has not passed. It returns 0 if
// there is none, or if the server cannot decode the WAL within the statement timeout.
func (m *Manager) LastNote(ctx context.Context, conn *pgx.Conn) (pglogrepl.LSN, error) {
	// In pgoutput's message, ten bytes precede the prefix, and five lie between it and the content.
	const sql = `/* walrelay:last-note */
SELECT coalesce(max(encode(substring(data FROM length(data) - 15), 'escape') COLLATE "C"), '')
FROM pg_logical_slot_peek_binary_changes($1::text::name, NULL, $3, 'proto_version', '1', 'publication_names', quote_ident($2), 'messages', 'true')
WHERE get_byte(data, 0) = ascii('M') AND position(convert_to($4, 'UTF8') IN data) = 11
  AND position(convert_to($1 || ' ', 'UTF8') IN substring(data FROM 16 + length($4))) = 1`

	var text string
	err := m.peek(ctx, conn, sql, &text, maxNoteSearch, notePrefix)
	lsn, _ := strconv.ParseUint(text, 16, 64) // 0 if there is none
	return pglogrepl.LSN(lsn), err
}

// SameInserts reports whether another publication yields the same Insert messages as the relay's, from
// the inactive slot's position to the commit at lsn. It returns false if the server cannot tell.
func (m *Manager) SameInserts(ctx context.Context, conn *pgx.Conn, other string, lsn pglogrepl.LSN) (same bool, err error) {
	const inserts = `ARRAY(SELECT sha256(data) FROM pg_logical_slot_peek_binary_changes($1::text::name, $4::pg_lsn + 1, NULL,
  'proto_version', '1', 'publication_names', quote_ident($%d)) WHERE get_byte(data, 0) = ascii('I'))`
	err = m.peek(ctx, conn, fmt.Sprintf("/* walrelay:same-inserts */ SELECT "+inserts+" = "+inserts, 2, 3), &same, other, lsn)
	return same, err
}

// peek scans the result of a query that decodes the slot. Its first two parameters are the slot and the
// publication. If the server refuses the query, result is left unchanged.
func (m *Manager) peek(ctx context.Context, conn *pgx.Conn, sql string, result any, args ...any) error {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	args = append([]any{m.Names.Slot(), m.Names.Publication()}, args...)
	err := asLoginRole(ctx, conn, func() error { return conn.QueryRow(ctx, sql, args...).Scan(result) })
	if err != nil && (postgres.HasCode(err, pgerrcode.ObjectInUse) || !postgres.IsRefused(conn, err)) { // ObjectInUse: the slot is still active
		return fmt.Errorf("decode the WAL of slot %q: %w", m.Names.Slot(), err)
	}
	return nil
}
