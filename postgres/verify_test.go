package postgres

import (
	"crypto/tls"
	"fmt"
	"net"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"walrelay/test/harness"
)

// trusted is the error with which serveTLS answers a client that has completed the handshake.
const trusted = "the client trusts this server"

// serveTLS starts a server on 127.0.0.1 that presents the certificate, and returns its port.
func serveTLS(t *testing.T, certificate harness.Certificate, maxVersion uint16) int {
	t.Helper()
	pair, err := tls.LoadX509KeyPair(certificate.CertFile, certificate.KeyFile)
	if err != nil {
		t.Fatal(err)
	}

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	serve := func(conn net.Conn) {
		defer conn.Close()
		if _, err := pgproto3.NewBackend(conn, conn).ReceiveStartupMessage(); err != nil { // SSLRequest
			return
		}

		_, _ = conn.Write([]byte("S"))
		secured := tls.Server(conn, &tls.Config{Certificates: []tls.Certificate{pair}, MaxVersion: maxVersion})
		backend := pgproto3.NewBackend(secured, secured)
		if _, err := backend.ReceiveStartupMessage(); err == nil {
			backend.Send(&pgproto3.ErrorResponse{Severity: "FATAL", Code: "53300", Message: trusted})
			_ = backend.Flush()
		}
	}

	var group sync.WaitGroup
	group.Go(func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			serve(conn)
		}
	})
	t.Cleanup(func() { listener.Close(); group.Wait() })
	return listener.Addr().(*net.TCPAddr).Port
}

// connectError returns the error of a connection to a server of serveTLS.
func connectError(t *testing.T, text string) error {
	t.Helper()
	cfg, err := ParseDatabase(text, nil)
	if err != nil {
		t.Fatal(err)
	}

	_, err = Connect(t.Context(), cfg, 0)
	if err == nil {
		t.Fatal("Connect succeeded, want an error")
	}
	return err
}

func TestServerCertificateIsVerifiedAsByPsql(t *testing.T) {
	ca := harness.NewAuthority(t, "tests")
	other := harness.NewAuthority(t, "other")
	valid := time.Now().Add(time.Hour)
	const both, neither, onlyPsql = "both", "neither", "only psql"
	cases := map[string]struct {
		server           harness.Certificate
		host, mode, want string // want is who trusts the server
	}{
		"alternative name":             {ca.Issue(t, "x", valid, "other.test", "db.test"), "db.test", "verify-full", both},
		"other alternative name":       {ca.Issue(t, "x", valid, "other.test"), "db.test", "verify-full", neither},
		"wildcard":                     {ca.Issue(t, "x", valid, "*.db.test"), "a.db.test", "verify-full", both},
		"wildcard for two labels":      {ca.Issue(t, "x", valid, "*.db.test"), "a.b.db.test", "verify-full", neither},
		"wildcard for no label":        {ca.Issue(t, "x", valid, "*.db.test"), "db.test", "verify-full", neither},
		"address":                      {ca.Issue(t, "x", valid, "127.0.0.1"), "127.0.0.1", "verify-full", both},
		"other address":                {ca.Issue(t, "x", valid, "127.0.0.2"), "127.0.0.1", "verify-full", neither},
		"address of the name":          {ca.Issue(t, "x", valid, "127.0.0.1"), "db.test", "verify-full", neither},
		"common name":                  {ca.Issue(t, "DB.test", valid), "db.test", "verify-full", both},
		"common name with underscore":  {ca.Issue(t, "shop_db", valid), "shop_db", "verify-full", both},
		"wildcard common name":         {ca.Issue(t, "*.db.test", valid), "a.db.test", "verify-full", both},
		"partial wildcard common name": {ca.Issue(t, "d*.test", valid), "db.test", "verify-full", neither},
		"asterisk as common name":      {ca.Issue(t, "*", valid), "db", "verify-full", neither},
		"common name and address":      {ca.Issue(t, "db.test", valid, "127.0.0.2"), "db.test", "verify-full", both},
		"other common name":            {ca.Issue(t, "other.test", valid), "db.test", "verify-full", neither},
		"superseded common name":       {ca.Issue(t, "db.test", valid, "other.test"), "db.test", "verify-full", neither},
		"no name":                      {ca.Issue(t, "", valid), "db.test", "verify-full", neither},
		"address as common name":       {ca.Issue(t, "127.0.0.1", valid), "127.0.0.1", "verify-full", onlyPsql},
		"common name of another CA":    {other.Issue(t, "db.test", valid), "db.test", "verify-full", neither},
		"expired":                      {ca.Issue(t, "db.test", time.Now().Add(-time.Minute)), "db.test", "verify-full", neither},
		"only the CA":                  {ca.Issue(t, "other.test", valid), "db.test", "verify-ca", both},
		"only another CA":              {other.Issue(t, "db.test", valid), "db.test", "verify-ca", neither},
		"require with another CA":      {other.Issue(t, "db.test", valid), "db.test", "require", neither},
	}

	texts := make(map[string]string)
	for name, c := range cases {
		texts[name] = fmt.Sprintf("host=%s hostaddr=127.0.0.1 port=%d user=relay gssencmode=disable sslmode=%s sslrootcert='%s'",
			c.host, serveTLS(t, c.server, 0), c.mode, ca.File)
		err := connectError(t, texts[name])
		if strings.Contains(err.Error(), trusted) != (c.want == both) || IsAuthenticationFailure(err) == (c.want == both) {
			t.Errorf("%s: %v, but %s should trust the server", name, err, c.want)
		}
	}

	t.Run("psql", func(t *testing.T) {
		if _, err := exec.LookPath("psql"); err != nil {
			harness.Skip(t, "the comparison of certificates with psql", "psql is not installed")
		}
		for name, c := range cases {
			output, _ := exec.CommandContext(t.Context(), "psql", "-Xw", texts[name]).CombinedOutput() // the server rejects every client
			if strings.Contains(string(output), trusted) != (c.want != neither) {
				t.Errorf("%s: %s, but %s should trust the server", name, output, c.want)
			}
		}
	})
}

// Rereading sslrootcert for a new connection must not give a host the name of another.
func TestEachHostIsVerifiedByItsOwnName(t *testing.T) {
	ca := harness.NewAuthority(t, "tests")
	first := ca.Issue(t, "first.test", time.Now().Add(time.Hour))
	second := ca.Issue(t, "second.test", time.Now().Add(time.Hour))
	for server, want := range map[harness.Certificate]bool{first: false, second: true} {
		cfg, err := ParseDatabase(fmt.Sprintf("host=first.test,second.test hostaddr=127.0.0.1,127.0.0.1 port=%d sslmode=verify-full sslrootcert='%s'",
			serveTLS(t, server, 0), ca.File), nil)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := Connect(t.Context(), Servers(cfg)[1].Config, 0); err == nil || strings.Contains(err.Error(), trusted) != want {
			t.Errorf("%v, want trust: %t", err, want)
		}
	}
}

func TestTLSVersionsAreHonoured(t *testing.T) {
	port := serveTLS(t, harness.NewAuthority(t, "tests").Issue(t, "x", time.Now().Add(time.Hour)), tls.VersionTLS12)
	connects := func(parameters string) bool {
		return strings.Contains(connectError(t, fmt.Sprintf("postgres://127.0.0.1:%d/shop?sslmode=require&%s", port, parameters)).Error(), trusted)
	}
	if !connects("ssl_min_protocol_version=tlsv1.2") || connects("ssl_min_protocol_version=TLSv1.3") {
		t.Error("the parameter has no effect")
	}

	t.Setenv("PGSSLMINPROTOCOLVERSION", "TLSv1.3")
	if connects("") || !connects("ssl_min_protocol_version=TLSv1.2") {
		t.Error("the variable has no effect, or overrides the parameter")
	}
	cfg, err := ParseURL("host=a,b ssl_min_protocol_version='' ssl_max_protocol_version=TLSv1.2")
	if err != nil || tlsConfigs(&cfg.Config)[1].MaxVersion != tls.VersionTLS12 {
		t.Errorf("the maximum has no effect on the second host: %v", err)
	}
}
