package platforms

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// Every connection of the relay and of the commands presents an IAM token over TLS.
func TestIAMAuthentication(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Bare())
	for name, value := range map[string]string{
		"AWS_EC2_METADATA_DISABLED": "true", "AWS_CONFIG_FILE": os.DevNull, "AWS_SHARED_CREDENTIALS_FILE": os.DevNull,
		"AWS_ACCESS_KEY_ID": "AKIDTEST", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_REGION": "eu-north-1",
		"DATABASE_URL": iamProxy(t, f.DB),
	} {
		f.Setenv(name, value)
	}

	succeeds(t, f, "migrate up")
	b := f.Binary(t).Ready(t)
	fixture.Commit(t, f.Writer(t), fixture.Order("1"))
	f.Events(t, 1)
	f.Settled(t)
	b.Stop(t)

	for _, command := range []string{
		"inspect", "slot list", "dead-letter list", "pause --status", "audit", "replay --since 1h --dry-run", "compare --modes wal --for 1s",
	} {
		succeeds(t, f, command)
	}
	if got := finding(t, f, "connection"); got.Status != "ok" {
		t.Errorf("doctor reports %+v", got)
	}
}

// iamProxy imitates the handshake of RDS in front of a server with trust authentication, and returns
// a URL for it. It checks the fields of each token, but not the signature's value.
func iamProxy(t *testing.T, db *harness.Database) string {
	authority := harness.NewAuthority(t, "walrelay test")
	issued := authority.Issue(t, "postgres", time.Now().Add(time.Hour), "127.0.0.1")
	certificate, err := tls.LoadX509KeyPair(issued.CertFile, issued.KeyFile)
	if err != nil {
		t.Fatal(err)
	}

	target, err := url.Parse(db.URL())
	if err != nil {
		t.Fatal(err)
	}

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	var running sync.WaitGroup
	t.Cleanup(func() { listener.Close(); running.Wait() })
	serve := func(conn net.Conn) {
		defer conn.Close()
		client, startup, password := readPassword(conn, certificate)
		if client == nil {
			return
		}

		token, err := url.Parse("//" + password)
		if err != nil || token.Host != listener.Addr().String() || token.Query().Get("DBUser") != "postgres" ||
			!strings.HasPrefix(token.Query().Get("X-Amz-Credential"), "AKIDTEST/") || len(token.Query().Get("X-Amz-Signature")) != 64 {
			t.Errorf("the password %q is not a token for this server and user", password)
			return
		}

		server, err := net.Dial("tcp", target.Host)
		if err != nil {
			t.Error(err)
			return
		}
		running.Go(func() {
			defer server.Close()
			_, _ = io.Copy(server, io.MultiReader(bytes.NewReader(startup), client))
		})
		_, _ = io.Copy(client, server)
	}

	running.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			running.Go(func() { serve(conn) })
		}
	})
	return fmt.Sprintf("postgres://postgres@%s/%s?aws_iam=true&sslmode=verify-full&sslrootcert=%s", listener.Addr(), db.Name, authority.File)
}

// readPassword negotiates TLS and requests a cleartext password. The client is nil if it
// disconnects or sends a cancel request.
func readPassword(conn net.Conn, certificate tls.Certificate) (client net.Conn, startup []byte, password string) {
	const sslRequestBytes = 8
	_, _ = io.CopyN(io.Discard, conn, sslRequestBytes) // after an I/O error, the next read fails too
	_, _ = conn.Write([]byte("S"))
	client = tls.Server(conn, &tls.Config{Certificates: []tls.Certificate{certificate}})
	backend := pgproto3.NewBackend(client, client)
	message, _ := backend.ReceiveStartupMessage()
	if _, ok := message.(*pgproto3.StartupMessage); !ok {
		return nil, nil, ""
	}

	startup, _ = message.Encode(nil)
	backend.Send(&pgproto3.AuthenticationCleartextPassword{})
	_ = backend.Flush()
	message, _ = backend.Receive()
	if response, ok := message.(*pgproto3.PasswordMessage); ok {
		return client, startup, response.Password
	}
	return nil, nil, ""
}
