package table

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/postgres"
)

// Operator requests, such as retrying a dead letter, are stored in PostgreSQL and executed by the
// leader, so that a single producer keeps each key in order. NOTIFY only wakes the leader. A lost
// notification merely delays a request, because each session checks for requests at startup.

// requestSuffix is appended to Channel to name the channel for operator requests.
const requestSuffix = "_ask"

// Channel returns the NOTIFY channel of the insert trigger on the table with this OID.
func Channel(table uint32) string { return fmt.Sprintf("walrelay_%d", table) }

// RequestChannel returns the channel that announces operator requests.
func RequestChannel(table uint32) string { return Channel(table) + requestSuffix }

// ListenForRequests subscribes the connection to notifications of operator requests.
func ListenForRequests(ctx context.Context, conn *pgx.Conn, table uint32) error {
	if err := postgres.Query(ctx, conn, "/* walrelay:heed */ LISTEN "+postgres.Ident(RequestChannel(table))).Err(); err != nil {
		return fmt.Errorf("listen for requests: %w", err)
	}
	return nil
}

// IsRequest reports whether the notification announces an operator request.
func IsRequest(n *pgconn.Notification) bool { return strings.HasSuffix(n.Channel, requestSuffix) }

// NotifyRequest wakes the leader to check for operator requests when tx commits.
func (o *Outbox) NotifyRequest(ctx context.Context, tx pgx.Tx) error {
	_, err := tx.Exec(ctx, "/* walrelay:notify-request */ SELECT pg_notify('walrelay_' || to_regclass($1)::oid::bigint || $2, '')", o.Table.SQL(), requestSuffix)
	return err
}

// HasRelayTrigger reports whether the table has an enabled walrelay_notify trigger.
func HasRelayTrigger(ctx context.Context, conn *pgx.Conn, table uint32) (enabled bool, err error) {
	err = postgres.Query(ctx, conn, `/* walrelay:trigger */
SELECT EXISTS (SELECT 1 FROM pg_trigger t WHERE t.tgrelid = $1 AND NOT t.tgisinternal AND t.tgname = 'walrelay_notify' AND t.tgenabled IN ('O', 'A'))`,
		table).Scan(&enabled)
	if err != nil {
		return false, fmt.Errorf("look up the walrelay_notify trigger: %w", err)
	}
	return enabled, nil
}
