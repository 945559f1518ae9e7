package auth

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"walrelay/test/harness"
)

// Validation rejects an expired client certificate.
func TestExpiredClientCertificate(t *testing.T) {
	authority := harness.NewAuthority(t, "tests")
	c := authority.Issue(t, "relay", time.Now().Add(-time.Minute))
	cfg := TLSConfig{Enabled: true, CertFile: c.CertFile, KeyFile: c.KeyFile}
	errs := cfg.Validate()
	if len(errs) != 1 || !strings.Contains(errs[0].Error(), "KAFKA_TLS_CERT_FILE: the certificate in "+c.CertFile+" was valid until ") {
		t.Errorf("got %v", errs)
	}
}

// Valid new files apply to the next connection. Invalid ones are ignored, with one warning per
// distinct error.
func TestCertificatesAreReloaded(t *testing.T) {
	authority := harness.NewAuthority(t, "tests")
	dir := t.TempDir()
	cfg := TLSConfig{Enabled: true, CAFile: filepath.Join(dir, "ca"), CertFile: filepath.Join(dir, "cert"), KeyFile: filepath.Join(dir, "key")}

	put := func(from, to string) {
		t.Helper()
		content, err := os.ReadFile(from)
		if err == nil {
			err = os.WriteFile(to, content, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}

	first := authority.Issue(t, "first", time.Now().Add(time.Hour))
	second := authority.Issue(t, "second", time.Now().Add(time.Hour))
	expired := authority.Issue(t, "expired", time.Now().Add(-time.Minute))
	put(authority.File, cfg.CAFile)
	put(first.CertFile, cfg.CertFile)
	put(first.KeyFile, cfg.KeyFile)
	var log bytes.Buffer
	c, err := NewCertificates(cfg, slog.New(slog.NewTextHandler(&log, nil)))
	if err != nil {
		t.Fatal(err)
	}

	clock := time.Now()
	c.now = func() time.Time { clock = clock.Add(time.Second); return clock }
	expect := func(name string, warnings, changes int) {
		t.Helper()
		for range 2 { // the second connection must not log again
			if got := c.Current().Certificates[0].Leaf.Subject.CommonName; got != name {
				t.Errorf("certificate of %s, want %s", got, name)
			}
		}
		if w, n := strings.Count(log.String(), "level=WARN"), strings.Count(log.String(), "level=INFO"); w != warnings || n != changes {
			t.Errorf("%d warnings and %d changes, want %d and %d:\n%s", w, n, warnings, changes, log.String())
		}
	}
	expect("first", 0, 0)

	put(expired.CertFile, cfg.CertFile)
	expect("first", 1, 0) // certificate and key do not match
	put(expired.KeyFile, cfg.KeyFile)
	expect("first", 2, 0) // they match, but the certificate has expired
	if err := os.Remove(cfg.CertFile); err != nil {
		t.Fatal(err)
	}
	expect("first", 3, 0)

	put(second.CertFile, cfg.CertFile)
	put(second.KeyFile, cfg.KeyFile)
	expect("second", 3, 1)
	put(second.KeyFile, cfg.CAFile)
	expect("second", 4, 1) // the CA file has no certificate
	put(authority.File, cfg.CAFile)
	expect("second", 4, 1)
}
