package postgres

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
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

func TestOversizedFileIsNamed(t *testing.T) {
	c := harness.NewAuthority(t, "tests").Issue(t, "relay", time.Now().Add(time.Hour))

	// pgx would accept this file, so an error shows that it has not read it.
	large := filepath.Join(t.TempDir(), "large")
	cert, certErr := os.ReadFile(c.CertFile)
	key, keyErr := os.ReadFile(c.KeyFile)
	if err := errors.Join(certErr, keyErr, os.WriteFile(large, append(cert, key...), 0o600), os.Truncate(large, 16<<20+1)); err != nil {
		t.Fatal(err)
	}

	for _, tc := range []struct{ text, variable, refused string }{
		{text: "postgres://h/shop?sslrootcert=" + large, refused: "DATABASE_URL parameter sslrootcert"},
		{text: "host=h sslkey=" + c.KeyFile + " sslcert=" + large, refused: "DATABASE_URL parameter sslcert"},
		{text: "host=h sslcert=" + c.CertFile + " sslkey=" + large, refused: "DATABASE_URL parameter sslkey"},
		{text: "postgres://h/shop?passfile=" + large, refused: "DATABASE_URL parameter passfile"},
		{text: "service=shop servicefile=" + large, refused: "DATABASE_URL parameter servicefile"},
		{text: "host=h", variable: "PGSSLROOTCERT", refused: "PGSSLROOTCERT"},
		{text: "host=h", variable: "PGPASSFILE", refused: "PGPASSFILE"},
		{text: "service=shop", variable: "PGSERVICEFILE", refused: "PGSERVICEFILE"},

		// These connections do not use the file.
		{text: "host=/run/postgresql", variable: "PGSSLROOTCERT"},
		{text: "host=h sslmode=disable", variable: "PGSSLROOTCERT"},
		{text: "postgres://u:secret@h/shop", variable: "PGPASSFILE"},
		{text: "host=h passfile=/dev/null", variable: "PGPASSFILE"},
		{text: "host=h", variable: "PGSERVICEFILE"},
	} {
		t.Run(cmp.Or(tc.refused, "unused "+tc.variable), func(t *testing.T) {
			t.Setenv("PGPASSWORD", "")
			if tc.variable != "" {
				t.Setenv(tc.variable, large)
			}

			_, err := ParseURL(tc.text)
			if tc.refused == "" && err != nil {
				t.Errorf("%s: %v", tc.text, err)
			}
			if want := tc.refused + ": the file is larger than the limit of 16 MiB"; tc.refused != "" && (err == nil || !strings.HasPrefix(err.Error(), want)) {
				t.Errorf("%s: got %v, want %q", tc.text, err, want)
			}
		})
	}
}
