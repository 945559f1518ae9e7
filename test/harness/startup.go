package harness

import (
	"net"
	"slices"

	"github.com/jackc/pgx/v5/pgproto3"
)

// StartupFilter emulates how a pooler or proxy treats a client's startup parameters. It may modify them,
// or return an error message to reject the client.
type StartupFilter func(parameters map[string]string) (refusal string)

// Neon silently drops the parameters that Neon's proxy does not forward.
func Neon(parameters map[string]string) (refusal string) {
	for name := range parameters {
		if !slices.Contains([]string{"user", "database", "application_name", "replication", "options"}, name) {
			delete(parameters, name)
		}
	}
	return ""
}

// OldPgBouncer rejects the parameters that PgBouncer before 1.23 rejects, including replication.
func OldPgBouncer(parameters map[string]string) (refusal string) {
	for name := range parameters {
		if !slices.Contains([]string{"user", "database", "application_name", "client_encoding"}, name) {
			return "unsupported startup parameter: " + name
		}
	}
	return ""
}

// EmulatePooler makes the proxy act as a pooler: it applies m and reports false backend PIDs to clients.
// The server must use trust authentication.
func (p *Proxy) EmulatePooler(m StartupFilter) { p.set(func() { p.mu.filter = m }) }

// pidOffset is added to the backend PIDs that clients see.
const pidOffset = 1 << 30

// forwardStartup forwards the startup handshake and reports whether it reached ReadyForQuery.
func forwardStartup(client, server net.Conn, filter StartupFilter) bool {
	back := pgproto3.NewBackend(client, client)
	front := pgproto3.NewFrontend(server, server)
	for {
		first, err := back.ReceiveStartupMessage()
		if err != nil {
			return false
		}

		switch msg := first.(type) {
		case *pgproto3.SSLRequest, *pgproto3.GSSEncRequest:
			if _, err := client.Write([]byte("N")); err != nil {
				return false
			}
			continue
		case *pgproto3.CancelRequest:
			msg.ProcessID -= pidOffset
		case *pgproto3.StartupMessage:
			if refusal := filter(msg.Parameters); refusal != "" {
				back.Send(&pgproto3.ErrorResponse{Severity: "FATAL", Code: "08P01", Message: refusal})
				_ = back.Flush()
				return false
			}
		}

		front.Send(first)
		if front.Flush() != nil {
			return false
		}
		break
	}

	for {
		msg, err := front.Receive()
		if err != nil {
			return false
		}
		if key, ok := msg.(*pgproto3.BackendKeyData); ok {
			key.ProcessID += pidOffset
		}

		back.Send(msg)
		_, ready := msg.(*pgproto3.ReadyForQuery)
		if err := back.Flush(); err != nil || ready {
			return err == nil
		}
	}
}
