package state

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/table"
)

// prefixLabel precedes the message prefix in the name of a stream.
const prefixLabel = " messages:"

// StreamSuffix returns what the message prefix adds to the name of the stream.
func StreamSuffix(o *table.Outbox) string {
	if o.MessagePrefix == "" {
		return ""
	}
	return prefixLabel + o.MessagePrefix
}

// Messages records that the outbox has logical messages. While it is stored, only a relay with this prefix
// publishes the outbox. outbox_emit refuses an event unless the record names its prefix and a usable slot.
type Messages struct {
	Prefix string `json:"prefix"`
	Slot   string `json:"slot"` // empty while the relay may still drop the slot that it is creating

	// MaxBytes is the size of the largest message that outbox_emit accepts and that every relay reads. It
	// never decreases, because the slot may hold such a message.
	MaxBytes int `json:"max_bytes"`

	// Columns names the columns of table TableOID in the order of their numbers, with "" for a dropped one.
	// Former maps each earlier name to the present one, or to "".
	TableOID uint32            `json:"table_oid"`
	Columns  []string          `json:"columns"`
	Former   map[string]string `json:"former,omitempty"`

	// Complete is set by MessagesStore.Read if the state shows an earlier leader, so that a missing prefix proves
	// that there are no messages.
	Complete bool `json:"-"`
}

// Check refuses settings that would skip the recorded messages, which have no copy outside the slot.
func (m Messages) Check(o *table.Outbox, info table.Info) error {
	if m.Prefix == "" || m.Prefix == o.MessagePrefix {
		return nil
	}

	rows := fmt.Sprintf("(outbox = %s OR table_oid = %d)", postgres.Literal(o.Table.Name), info.TableOID)
	return &postgres.FatalError{
		Reason: fmt.Sprintf("table %s has logical messages with the prefix %q, which these settings would skip", o.Table, m.Prefix),
		Remedy: "set REPLICATION_MESSAGE_PREFIX=" + m.Prefix + "; or, if all of them are published and no more are emitted, run as the table's owner:" +
			postgres.ShowSQL("DELETE FROM %s WHERE %s AND shard IN (%d, %d)", For(o).SQLName(), rows, progressRow, messagesRow),
	}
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

// MessagesStore keeps the Messages record in messagesRow, as JSON. outbox_emit reads it too.
type MessagesStore struct{ store }

// MessagesOf returns the MessagesStore of an outbox.
func MessagesOf(o *table.Outbox) MessagesStore { return MessagesStore{store{o}} }

// Read returns the record of the outbox's logical messages. It has no prefix if the outbox has no
// messages, or if walrelay_state is unreadable.
func (st MessagesStore) Read(ctx context.Context, conn *pgx.Conn, info table.Info) (m Messages, err error) {
	return st.Queue(ctx, postgres.NewBatch(conn), info)()
}

// Queue is Read in a batch.
func (st MessagesStore) Queue(ctx context.Context, b *postgres.Batch, info table.Info) func() (Messages, error) {
	// Like PhaseStore, match a renamed table by its OID.
	rows := b.Query(ctx, fmt.Sprintf(`/* walrelay:messages-read */ SELECT s.shard, coalesce(s.snapshot, '') FROM %s s, pg_control_system() c
		WHERE (s.shard IN (%d, %d) AND s.snapshot IS NOT NULL OR s.shard = 0 AND s.phase <> '')
		  AND (s.outbox = $1 OR s.table_oid = $2 AND s.system_id = c.system_identifier)
		ORDER BY abs(s.shard) DESC, s.outbox <> $1 LIMIT 1`, st.SQLName(), messagesRow, progressRow), st.outbox.Table.Name, info.TableOID)
	return func() (m Messages, err error) {
		var kind int32
		var text string
		err = rows.Scan(&kind, &text)
		switch {
		case isAbsent(err):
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
			return m, fmt.Errorf("read the message prefix from %s: %w", st.SQLName(), err)
		}

		m.Complete = true
		return m, nil
	}
}

// Write stores the record.
func (st MessagesStore) Write(ctx context.Context, conn *pgx.Conn, info table.Info, m Messages) error {
	return st.writeJSON(ctx, conn, info, messagesRow, m)
}
