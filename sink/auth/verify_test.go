package auth

import (
	"crypto/tls"
	"log/slog"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"walrelay/test/harness"
)

// handshake connects to a TLS server on 127.0.0.1 that presents the certificate.
func handshake(t *testing.T, cfg TLSConfig, server harness.Certificate) error {
	t.Helper()
	pair, err := tls.LoadX509KeyPair(server.CertFile, server.KeyFile)
	if err != nil {
		t.Fatal(err)
	}

	client, err := NewCertificates(cfg, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}

	listener, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: []tls.Certificate{pair}})
	if err != nil {
		t.Fatal(err)
	}

	var group errgroup.Group
	group.Go(func() error {
		conn, err := listener.Accept()
		if err != nil {
			return err
		}
		defer conn.Close()
		return conn.(*tls.Conn).Handshake()
	})

	conn, err := client.dial(t.Context(), "tcp", listener.Addr().String())
	listener.Close()
	_ = group.Wait() // only the client's verdict matters
	if err == nil {
		conn.Close()
	}
	return err
}

func TestBrokerCertificateIsVerified(t *testing.T) {
	ca := harness.NewAuthority(t, "tests")
	other := harness.NewAuthority(t, "other")
	valid := time.Now().Add(time.Hour)
	const wrongName, wrongCA = "KAFKA_TLS_VERIFY=ca", "contains the CA that signed"
	for name, c := range map[string]struct {
		server             harness.Certificate
		serverName, verify string
		hint               string // empty if the certificate is accepted
	}{
		"alternative name":          {ca.Issue(t, "x", valid, "kafka.test"), "kafka.test", "full", ""},
		"address":                   {ca.Issue(t, "x", valid, "127.0.0.1"), "", "full", ""},
		"common name":               {ca.Issue(t, "Kafka.test", valid), "kafka.test", "full", ""},
		"wildcard common name":      {ca.Issue(t, "*.kafka.test", valid), "a.kafka.test", "full", ""},
		"common name and address":   {ca.Issue(t, "kafka.test", valid, "127.0.0.1"), "kafka.test", "full", ""},
		"other common name":         {ca.Issue(t, "other.test", valid), "kafka.test", "", wrongName},
		"superseded common name":    {ca.Issue(t, "kafka.test", valid, "other.test"), "kafka.test", "full", wrongName},
		"address as common name":    {ca.Issue(t, "127.0.0.1", valid), "", "full", wrongName},
		"common name of another CA": {other.Issue(t, "kafka.test", valid), "kafka.test", "full", wrongCA},
		"only the CA":               {ca.Issue(t, "x", valid, "other.test"), "", "ca", ""},
		"only another CA":           {other.Issue(t, "x", valid, "127.0.0.1"), "", "ca", wrongCA},
		"only the CA, expired":      {ca.Issue(t, "x", time.Now().Add(-time.Minute)), "", "ca", "renew the broker's certificate"},
	} {
		cfg := Config{TLS: TLSConfig{Enabled: true, CAFile: ca.File, ServerName: c.serverName, Verify: c.verify}}
		err := handshake(t, cfg.TLS, c.server)
		if hint := cfg.AuthHint(err); (err == nil) != (c.hint == "") || err != nil && !IsFailure(err) || !strings.Contains(hint, c.hint) {
			t.Errorf("%s: got %v with the hint %q, want %q", name, err, hint, c.hint)
		}
	}
}
