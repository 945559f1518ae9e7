package state

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"os"
	"strings"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/table"
)

// Process names one run of a relay. The name is random, after a prefix that the first release lacks.
type Process string

// processPrefix is how a relay of any release recognizes a process that RecordsSlot.
const processPrefix = "2-"

// NewProcess returns a unique name.
func NewProcess() Process { return Process(processPrefix + rand.Text()) }

// RecordsSlot reports whether the process is known to store its SlotRecord before it advances the slot.
func (p Process) RecordsSlot() bool { return strings.HasPrefix(string(p), processPrefix) }

// LastLeader describes the last leader, and the rows that were published from the table.
type LastLeader struct {
	Process Process `json:"poller,omitempty"` // up to 0.8.0, a stream left it unchanged, and a relay that never streams emptied it

	// StoredFrom, unless 0, means that every polled row that committed at or after it was passed to
	// PolledStore.Add, by this process or the pollers before it.
	StoredFrom pglogrepl.LSN `json:"stored_from"`
}

// owners is stored with the Settings. A release leaves the fields that it does not know in place, and replaces only the name of
// the last leader. Each group of fields therefore has a copy of that name, and counts only while the two are equal.
type owners struct {
	RoutingOwner Process `json:"routing_of,omitempty"` // releases up to 0.14.0 do not write it
	OriginOwner  Process `json:"origin_of,omitempty"`  // up to 0.15.0; also for Record.Leader
	CurrentOwner Process `json:"current_of,omitempty"` // up to 0.16.0
}

// LastLeaderStore keeps the LastLeader in the JSON object of the Settings. SettingsStore.Write removes it.
type LastLeaderStore struct{ store }

// LastLeaderOf returns the LastLeaderStore of an outbox.
func LastLeaderOf(o *table.Outbox) LastLeaderStore { return LastLeaderStore{store{o}} }

// Read returns the zero value if no leader has stored its name.
func (st LastLeaderStore) Read(ctx context.Context, conn *pgx.Conn) (p LastLeader, err error) {
	text, err := st.readText(ctx, conn, "poller-read", settingsRow)
	if err != nil {
		return p, fmt.Errorf("read the last poller from %s: %w", st.SQLName(), err)
	}
	if text != "" {
		if err := json.Unmarshal([]byte(text), &p); err != nil {
			return p, fmt.Errorf("read the last poller from %s: %w", st.SQLName(), err)
		}
	}
	return p, nil
}

// Replace stores next, unless it equals last, which Read has returned. It writes the process only if that
// differs, because a new leader may have stored its own since.
func (st LastLeaderStore) Replace(ctx context.Context, conn *pgx.Conn, tableOID uint32, last, next LastLeader) error {
	if next == last {
		return nil
	}
	if next.Process == last.Process {
		next.Process = ""
	}

	var leader string
	if host, err := os.Hostname(); err == nil && next.Process != "" {
		leader = fmt.Sprintf("process %d on host %s", os.Getpid(), host)
	}

	text, err := json.Marshal(struct {
		LastLeader
		owners
		Leader string `json:"leader,omitempty"`
	}{next, owners{next.Process, next.Process, next.Process}, leader})
	if err != nil {
		return err
	}

	_, err = st.change(ctx, conn, "write the poller to", fmt.Sprintf(`/* walrelay:poller-write */
INSERT INTO %s AS s (outbox, shard, table_oid, system_id, snapshot) SELECT %s, %d, %d, system_identifier, %s FROM pg_control_system()%s
ON CONFLICT (outbox, shard) DO UPDATE SET snapshot = concat(coalesce(s.snapshot, '{}')::jsonb || excluded.snapshot::jsonb), updated_at = now()`,
		st.SQLName(), postgres.Literal(st.Name()), settingsRow, tableOID, postgres.Literal(string(text)), st.outbox.GuardSQL("WHERE")))
	return err
}
