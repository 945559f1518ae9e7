package replication

import (
	"net"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"go.uber.org/goleak"

	"walrelay/postgres"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestDisconnectDuringASimpleQueryIsSilent(t *testing.T) {
	client, server := net.Pipe()
	go func() {
		defer server.Close()
		if _, err := pgproto3.NewBackend(server, server).Receive(); err != nil {
			t.Error(err)
		}
	}()

	config, err := pgconn.ParseConfig("")
	if err != nil {
		t.Fatal(err)
	}
	conn, err := pgconn.Construct(&pgconn.HijackedConn{Conn: client, Config: config, CustomData: map[string]any{}})
	if err != nil {
		t.Fatal(err)
	}

	if _, err := postgres.QuerySimple(t.Context(), conn, "SELECT 1"); !endedSilently(err) {
		t.Errorf("the error %q does not count as a disconnect", err)
	}
}
