package state

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/table"
)

// ReadMessages returns the record of the outbox's logical messages. It has no prefix if the outbox has no
// messages, or if walrelay_state is unreadable.
func (t Table) ReadMessages(ctx context.Context, conn *pgx.Conn, info table.Info) (m Messages, err error) {
	return t.QueueMessages(ctx, postgres.NewBatch(conn), info)()
}

// QueueMessages is ReadMessages in a batch.
func (t Table) QueueMessages(ctx context.Context, b *postgres.Batch, info table.Info) func() (Messages, error) {
	// Like ReadState, match a renamed table by its OID.
	rows := b.Query(ctx, fmt.Sprintf(`/* walrelay:messages-read */ SELECT s.shard, coalesce(s.snapshot, '') FROM %s s, pg_control_system() c
		WHERE (s.shard IN (%d, %d) AND s.snapshot IS NOT NULL OR s.shard = 0 AND s.phase <> '')
		  AND (s.outbox = $1 OR s.table_oid = $2 AND s.system_id = c.system_identifier)
		ORDER BY abs(s.shard) DESC, s.outbox <> $1 LIMIT 1`, t.SQLName(), messagesRow, progressRow), t.outbox.Table.Name, info.TableOID)
	return func() (m Messages, err error) {
		var kind int32
		var text string
		err = rows.Scan(&kind, &text)
		switch {
		case errors.Is(err, pgx.ErrNoRows), postgres.IsUnreadable(err):
			return m, nil
		case err == nil && rowKind(kind) == messagesRow:
			err = json.Unmarshal([]byte(text), &m)
		case err == nil && rowKind(kind) == progressRow: // the first release with messages recorded them only in the name of its stream
			var p Progress
			p.parse(text, "")
			if stream, prefix, found := strings.Cut(p.OtherStream, prefixLabel); found {
				m.Prefix = prefix
				m.Slot, _, _ = strings.Cut(stream, " ")
			}
		}
		if err != nil {
			return m, fmt.Errorf("read the message prefix from %s: %w", t.SQLName(), err)
		}

		m.Complete = true
		return m, nil
	}
}

// StreamSuffix returns what the message prefix adds to the name of the stream.
func (t Table) StreamSuffix() string {
	if t.outbox.MessagePrefix == "" {
		return ""
	}
	return prefixLabel + t.outbox.MessagePrefix
}

// CheckMessages refuses settings that would skip the recorded messages, which have no copy outside the slot.
func (t Table) CheckMessages(m Messages, info table.Info) error {
	if m.Prefix == "" || m.Prefix == t.outbox.MessagePrefix {
		return nil
	}

	rows := fmt.Sprintf("(outbox = %s OR table_oid = %d)", postgres.Literal(t.outbox.Table.Name), info.TableOID)
	return &postgres.FatalError{
		Reason: fmt.Sprintf("table %s has logical messages with the prefix %q, which these settings would skip", t.outbox.Table, m.Prefix),
		Remedy: "set REPLICATION_MESSAGE_PREFIX=" + m.Prefix + "; or, if all of them are published and no more are emitted, run as the table's owner:" +
			postgres.ShowSQL("DELETE FROM %s WHERE %s AND shard IN (%d, %d)", t.SQLName(), rows, progressRow, messagesRow),
	}
}

// WriteMessages stores the record.
func (t Table) WriteMessages(ctx context.Context, conn *pgx.Conn, info table.Info, m Messages) error {
	return t.writeJSON(ctx, conn, info, messagesRow, m)
}

// WithStream returns m as it is stored once a relay will read the slot's messages of up to maxBytes.
func (m Messages) WithStream(prefix, slot string, maxBytes int) Messages {
	m.Prefix = prefix
	m.Slot = slot
	m.MaxBytes = max(m.MaxBytes, maxBytes)
	return m
}

// WithColumns returns m with the table's present column names, and notes those that have changed.
func (m Messages) WithColumns(tableOID uint32, columns []string) Messages {
	changed := map[string]string{}
	for i, name := range m.Columns {
		if m.TableOID == tableOID && i < len(columns) && name != "" && columns[i] != name {
			changed[name] = columns[i]
		}
	}

	former := map[string]string{}
	for name, then := range m.Former {
		if now, again := changed[then]; again {
			then = now
		}
		former[name] = then
	}

	maps.Copy(former, changed)
	maps.DeleteFunc(former, func(name, _ string) bool { return slices.Contains(columns, name) })
	m.TableOID = tableOID
	m.Columns = columns
	m.Former = former
	return m
}

// Equal reports whether both records would be stored alike.
func (m Messages) Equal(other Messages) bool {
	return m.Prefix == other.Prefix && m.Slot == other.Slot && m.MaxBytes == other.MaxBytes && m.TableOID == other.TableOID &&
		slices.Equal(m.Columns, other.Columns) && maps.Equal(m.Former, other.Former)
}
