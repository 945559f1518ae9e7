package postgres

import (
	"crypto/tls"
	"crypto/x509"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"walrelay/test/harness"
)

// withMark copies a file as a Windows editor saves it, to a name that needs quoting.
func withMark(t *testing.T, path string) string {
	t.Helper()
	content, err := os.ReadFile(path)
	saved := filepath.Join(t.TempDir(), "it's a+b&c.pem")
	if err == nil {
		err = os.WriteFile(saved, []byte("\uFEFF"+strings.ReplaceAll(string(content), "\n", "\r\n")), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	return saved
}

// Hiding the files from pgx changes neither what is verified nor the client certificate.
func TestTLSFilesAsPeopleSaveThem(t *testing.T) {
	authority := harness.NewAuthority(t, "tests")
	valid := time.Now().Add(time.Hour)
	client := authority.Issue(t, "relay", valid)
	stranger := harness.NewAuthority(t, "other").Issue(t, "h", valid)
	root := withMark(t, authority.File)
	cert := withMark(t, client.CertFile)
	key := withMark(t, client.KeyFile)

	presenting := func(c harness.Certificate) tls.ConnectionState {
		pair, err := tls.LoadX509KeyPair(c.CertFile, c.KeyFile)
		if err != nil {
			t.Fatal(err)
		}
		return tls.ConnectionState{PeerCertificates: []*x509.Certificate{pair.Leaf}}
	}

	request := &tls.CertificateRequestInfo{Version: tls.VersionTLS13, SignatureSchemes: []tls.SignatureScheme{tls.ECDSAWithP256AndSHA256}}
	check := func(text, want string) {
		t.Helper()
		for range 2 { // the relay parses the normalised form again
			cfg, err := ParseURL(text)
			if err != nil {
				t.Fatalf("%s: %v", text, err)
			}

			c := cfg.TLSConfig
			if got := sslModeOf(cfg); got != want || len(cfg.RuntimeParams) > 0 || c.RootCAs == nil || cfg.Password != "a?b" {
				t.Fatalf("%s: sslmode is %s, want %s; settings: %v", text, got, want, cfg.RuntimeParams)
			}
			if verify := c.VerifyConnection; want == "verify-ca" && (verify(presenting(client)) != nil || verify(presenting(stranger)) == nil) {
				t.Errorf("%s: the CA is not the one in sslrootcert", text)
			}
			if pair, err := c.GetClientCertificate(request); err != nil || pair.Leaf.Subject.CommonName != "relay" {
				t.Errorf("%s: the client certificate differs: %v", text, err)
			}
			text = cfg.ConnString()
		}
	}

	inURL := func(path string) string { return strings.ReplaceAll(url.QueryEscape(path), "+", "%20") }
	quote := func(path string) string { return "'" + strings.ReplaceAll(path, "'", `\'`) + "'" }
	for mode, want := range map[string]string{"prefer": "prefer", "require": "verify-ca", "verify-ca": "verify-ca", "verify-full": "verify-full"} {
		check("postgres://u:a?b@h/shop?sslmode="+mode+"&sslrootcert="+inURL(root)+"&sslcert="+inURL(cert)+"&sslkey="+inURL(key), want)
		check("host=h password=a?b sslmode="+mode+" sslrootcert = "+quote(root)+" sslcert="+quote(cert)+" sslkey="+quote(key), want)
	}

	for name, value := range map[string]string{"PGHOST": "h", "PGSSLMODE": "require", "PGSSLROOTCERT": root, "PGSSLCERT": cert, "PGSSLKEY": key} {
		t.Setenv(name, value)
	}

	t.Setenv("PGPASSWORD", "a?b")
	check("postgres://u:a?b@h/shop", "verify-ca")
	check("", "verify-ca")
	if err := CheckVariables(); err != nil {
		t.Error(err)
	}
}

func TestWrongTLSFileIsNamed(t *testing.T) {
	authority := harness.NewAuthority(t, "tests")
	c := authority.Issue(t, "relay", time.Now().Add(time.Hour))
	for parameters, want := range map[string]string{
		"sslrootcert=" + c.KeyFile:                                              "sslrootcert: " + c.KeyFile + " contains no PEM certificate",
		"sslcert=" + c.CertFile + "&sslkey=" + c.CertFile:                       "sslkey: " + c.CertFile + " contains no PEM private key",
		"sslcert=" + c.KeyFile + "&sslkey=" + c.CertFile:                        "swap them",
		"sslcert=" + c.CertFile + "&sslkey=/nowhere":                            "sslkey: no such file",
		"sslcert=" + c.CertFile:                                                 "both sslcert and sslkey",
		"sslcert=" + c.CertFile + "&sslkey=" + c.KeyFile + "&connect_timeout=x": "connect_timeout has an invalid value",
	} {
		if _, err := ParseURL("postgres://h/shop?" + parameters); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", parameters, err, want)
		}
	}
}
