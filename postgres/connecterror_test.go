package postgres

import (
	"errors"
	"net"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
)

// Each kind of connection failure yields one line that helps to find the cause and omits the
// password.
func TestConnectErrors(t *testing.T) {
	refuse := func(code, message string) func(net.Conn) {
		return func(conn net.Conn) {
			backend := pgproto3.NewBackend(conn, conn)
			if _, err := backend.ReceiveStartupMessage(); err == nil {
				backend.Send(&pgproto3.ErrorResponse{Severity: "FATAL", Code: code, Message: message})
				_ = backend.Flush()
			}
		}
	}
	for name, c := range map[string]struct {
		answer func(net.Conn) // nil closes the port
		query  string
		fatal  bool
		want   []string
	}{
		"closed port":                   {nil, "sslmode=disable", false, []string{"connection refused", "check host, port and sslmode"}},
		"closed port with TLS fallback": {nil, "sslmode=prefer", false, []string{"(connection refused)"}},
		"another protocol": {func(conn net.Conn) {
			_, _ = conn.Write([]byte("HTTP/1.1 400 Bad Request\r\n\r\n"))
		}, "sslmode=disable", false, []string{"check host, port"}},
		"a server without TLS": {func(conn net.Conn) { _, _ = conn.Write([]byte("N")) }, "sslmode=verify-full", false, []string{"refused TLS", "sslmode"}},
		"no CONNECT": {refuse("42501", "permission denied for database"), "sslmode=disable", true,
			[]string{`may not connect to database "shop"`, `GRANT CONNECT ON DATABASE "shop" TO "relay"`}},
		"a refused parameter": {refuse("42501", `permission denied to set parameter "lc_messages"`), "sslmode=disable", true,
			[]string{`permission denied to set parameter "lc_messages"`, "remove that setting from DATABASE_URL"}},
		"a pooler without a server": {refuse("08P01", "server login has been failing"), "sslmode=disable", false, []string{"server login has been failing"}},
		"a server that is full":     {refuse("53300", "sorry, too many clients already"), "sslmode=disable", false, []string{"too many clients"}},
		"an unknown parameter": {refuse("42704", "unrecognized configuration parameter"),
			"sslmode=disable", true, []string{"remove the parameter from DATABASE_URL"}},
	} {
		t.Run(name, func(t *testing.T) {
			listener, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			defer listener.Close()
			if c.answer == nil {
				listener.Close()
			} else {
				go func() {
					for {
						conn, err := listener.Accept()
						if err != nil {
							return
						}
						c.answer(conn)
						conn.(*net.TCPConn).CloseWrite() // closing with unread input would send a reset, discarding the response
						defer conn.Close()
					}
				}()
			}

			cfg, err := ParseDatabase("postgres://relay:secret@"+listener.Addr().String()+"/shop?"+c.query, nil)
			if err != nil {
				t.Fatal(err)
			}

			_, err = Connect(t.Context(), cfg, 0)
			if err == nil {
				t.Fatal("Connect succeeded, want an error")
			}

			for _, want := range append(c.want, listener.Addr().String()) {
				if !strings.Contains(err.Error(), want) && (want != listener.Addr().String() || !c.fatal) {
					t.Errorf("%q is missing in %q", want, err)
				}
			}

			if strings.Contains(InlineSQL(err.Error()), "\n") || strings.Contains(err.Error(), "secret") {
				t.Errorf("the error has several lines or contains the password: %q", err)
			}
			if _, fatal := errors.AsType[*FatalError](err); fatal != c.fatal {
				t.Errorf("fatal: %t, want %t: %v", fatal, c.fatal, err)
			}
		})
	}
}
