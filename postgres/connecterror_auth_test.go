package postgres

import (
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
)

// serveReplies starts a server without TLS that answers each startup message with the next reply, and returns its port.
func serveReplies(t *testing.T, replies ...pgproto3.BackendMessage) int {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	var group sync.WaitGroup
	group.Go(func() {
		for _, reply := range replies {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			backend := pgproto3.NewBackend(conn, conn)
			if _, err := backend.ReceiveStartupMessage(); err == nil {
				backend.Send(reply)
				_ = backend.Flush()
			}
			conn.Close()
		}
	})
	t.Cleanup(func() { listener.Close(); group.Wait() })
	return listener.Addr().(*net.TCPAddr).Port
}

// pgx has no types for these errors, so this test also fails if it rewords them.
func TestUnmetRequirementIsAnAuthenticationFailure(t *testing.T) {
	type replies = []pgproto3.BackendMessage
	md5 := &pgproto3.AuthenticationMD5Password{}
	trust := &pgproto3.AuthenticationOk{}
	scram := &pgproto3.AuthenticationSASL{AuthMechanisms: []string{"SCRAM-SHA-256"}}
	refusal := func(code string) pgproto3.BackendMessage {
		return &pgproto3.ErrorResponse{Severity: "FATAL", Code: code}
	}

	for _, c := range []struct {
		parameter string
		attempts  replies // a second attempt stands for the one without TLS of sslmode=prefer
		rejected  bool
	}{
		{"channel_binding=require", replies{md5}, true},
		{"channel_binding=require", replies{trust}, true},
		{"channel_binding=require", replies{scram}, true},
		{"channel_binding=require", replies{md5, refusal("28000")}, true},
		{"channel_binding=require", replies{refusal("53300"), scram}, false},
		{"require_auth=scram-sha-256", replies{md5}, true},
		{"require_auth=scram-sha-256", replies{trust}, true},
		{"require_auth=scram-sha-256", replies{scram}, false}, // the connection breaks during the exchange
		{"require_auth=scram-sha-256", replies{refusal("57P03")}, false},
		{"sslcertmode=require", replies{trust}, true},
	} {
		hosts := strings.Repeat(",127.0.0.1", len(c.attempts))[1:]
		err := connectError(t, fmt.Sprintf("host=%s port=%d user=relay password=x sslmode=disable %s", hosts, serveReplies(t, c.attempts...), c.parameter))
		name, _, _ := strings.Cut(c.parameter, "=")
		if IsAuthenticationFailure(err) != c.rejected || c.rejected && !strings.Contains(err.Error(), "that "+name+" requires") {
			t.Errorf("%s with %T: %v", c.parameter, c.attempts[0], err)
		}
	}
}
