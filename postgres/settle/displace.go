package settle

import (
	"context"
	"fmt"
	"strings"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/postgres/searchpath"
)

// If the outbox has no event id, the dead-letter table is unique on the row id alone, and earlier
// releases depend on that index. After TRUNCATE … RESTART IDENTITY a new event can have the id of
// an old dead letter. The old one is then displaced: its id column is set to the negative of its
// serial number (column "letter"). Column letter_rest keeps the original id, with which a retry
// publishes it.

// displace renumbers old dead letters that have the row ids which writeDeadLetters is about to
// insert. args are the parameters of writesql.Builder.Input.
func (s *Settler) displace(ctx context.Context, args []any) error {
	_, err := s.conn.Exec(ctx, searchpath.WriteSQL(s.deadLetterSQL().Displace()), args...)
	if err != nil {
		return fmt.Errorf("renumber dead letters whose row ids were reused: %w", err)
	}

	if err := searchpath.Repin(ctx, s.conn.PgConn()); err != nil {
		return fmt.Errorf("renumber dead letters whose row ids were reused: %w", err)
	}
	return nil
}

// distinctIDs cuts due before the first repeated row id: a statement can write each id only once.
func distinctIDs(rows []checkpoint.Pending, due []int) []int {
	seen := make(map[string]bool, len(due))
	for k, i := range due {
		id := rows[i].Row.ID()
		if seen[id] {
			return due[:k]
		}
		seen[id] = true
	}
	return due
}

// idOnly reports whether no column distinguishes two events with the same row id.
func (c DeadLetterColumns) idOnly() bool { return c.Displace && c.ID == c.EventID }

// DoneAt is like Done for a row that was streamed at the given position. If the table has only a
// reusable id, two events can share it. The set of completed dead letters is then keyed by id and
// WAL position (without the timeline), so DoneAt looks the row up by both.
func (buf *DeadLetterBuffer) DoneAt(row checkpoint.Row, at outbox.Position) bool {
	if buf != nil && len(buf.needless) > 0 && at.LSN != 0 && buf.needless[row] == at {
		return true
	}
	if buf != nil && len(buf.done) > 0 && buf.columns.idOnly() {
		_, position, _ := strings.Cut(at.String(), "/")
		row = checkpoint.Row{Text: row.ID() + "\x00" + position}
	}
	return buf.isDone(row.WithOrigin(0, 0))
}
