package auth

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	"walrelay/internal/pemfile"
)

// TLSConfig holds the TLS settings for broker connections.
type TLSConfig struct {
	Enabled    bool   `env:"KAFKA_TLS" envDefault:"false" doc:"Connect to the brokers with TLS. Certificates are always verified."`
	CAFile     string `env:"KAFKA_TLS_CA_FILE" doc:"PEM file of CA certificates; the system's CAs if empty. The CA, certificate and key files are reloaded for each new connection."`
	CertFile   string `env:"KAFKA_TLS_CERT_FILE" doc:"PEM file with the client certificate and its chain, for mutual TLS."`
	KeyFile    string `env:"KAFKA_TLS_KEY_FILE" doc:"Unencrypted PEM file with the client certificate's private key."`
	ServerName string `env:"KAFKA_TLS_SERVER_NAME" doc:"Name to verify in broker certificates, if it differs from the host name."`
	Verify     string `env:"KAFKA_TLS_VERIFY" case:"lower" envDefault:"full" doc:"What to verify in broker certificates: full (the CA and the host name) or ca (only the CA, which requires KAFKA_TLS_CA_FILE)."`
	MinVersion string `env:"KAFKA_TLS_MIN_VERSION" envDefault:"1.2" doc:"Minimum TLS version: 1.2 or 1.3."`

	prefix string // of the variable names in errors; KAFKA_TLS if empty
}

func (c TLSConfig) variable(name string) string { return cmp.Or(c.prefix, "KAFKA_TLS") + "_" + name }

const (
	dialTimeout      = 10 * time.Second
	handshakeTimeout = 10 * time.Second
)

// Validate checks the settings and parses the certificate files.
func (c TLSConfig) Validate() []error {
	var errs []error
	for _, s := range []struct{ name, value string }{
		{"KAFKA_TLS_CA_FILE", c.CAFile}, {"KAFKA_TLS_CERT_FILE", c.CertFile},
		{"KAFKA_TLS_KEY_FILE", c.KeyFile}, {"KAFKA_TLS_SERVER_NAME", c.ServerName},
	} {
		if s.value != "" && !c.Enabled {
			errs = append(errs, fmt.Errorf("%s has no effect without KAFKA_TLS=true: set both or neither", s.name))
		}
	}

	switch {
	case c.CertFile != "" && c.KeyFile == "":
		errs = append(errs, fmt.Errorf("%s is not set: %s needs the certificate's private key", c.variable("KEY_FILE"), c.variable("CERT_FILE")))
	case c.CertFile == "" && c.KeyFile != "":
		errs = append(errs, fmt.Errorf("%s is not set: %s needs the certificate of the key", c.variable("CERT_FILE"), c.variable("KEY_FILE")))
	}

	if _, err := c.minVersion(); err != nil {
		errs = append(errs, err)
	}
	if err := c.validateVerify(); err != nil {
		errs = append(errs, err)
	}

	if len(errs) > 0 || !c.Enabled {
		return errs
	}

	if _, err := NewCertificates(c, nil); err != nil {
		errs = append(errs, err)
	}

	return errs
}

func (c TLSConfig) minVersion() (uint16, error) {
	switch c.MinVersion {
	case "1.2", "": // empty in a Config that was not read from the environment
		return tls.VersionTLS12, nil
	case "1.3":
		return tls.VersionTLS13, nil
	}
	return 0, fmt.Errorf("KAFKA_TLS_MIN_VERSION: %q is unknown: use 1.2 or 1.3", c.MinVersion)
}

// pemFiles holds the contents of the CA, certificate and key files.
type pemFiles struct{ ca, cert, key pemfile.File }

func (p pemFiles) equal(o pemFiles) bool {
	return p.ca.Equal(o.ca) && p.cert.Equal(o.cert) && p.key.Equal(o.key)
}

func (c TLSConfig) read() (p pemFiles, err error) {
	for _, f := range []struct {
		name, path string
		to         *pemfile.File
	}{
		{c.variable("CA_FILE"), c.CAFile, &p.ca}, {c.variable("CERT_FILE"), c.CertFile, &p.cert}, {c.variable("KEY_FILE"), c.KeyFile, &p.key},
	} {
		if f.path == "" {
			continue
		}
		*f.to, err = pemfile.Read(f.name, f.path)
		if err != nil {
			return p, err
		}
	}
	return p, nil
}

// build parses the files. dial sets ServerName later if it is empty.
func (c TLSConfig) build(p pemFiles, now time.Time) (*tls.Config, error) {
	minVersion, err := c.minVersion()
	if err != nil {
		return nil, err
	}

	cfg := &tls.Config{MinVersion: minVersion, ServerName: c.ServerName}
	if c.CAFile != "" {
		cfg.RootCAs, err = p.ca.Pool()
		if err != nil {
			return nil, err
		}
	}

	if c.CertFile == "" {
		return cfg, nil
	}

	pair, err := pemfile.KeyPair(p.cert, p.key)
	if err != nil {
		return nil, err
	}

	// These errors omit the current time, because a reload error is logged whenever its text
	// changes.
	if leaf := pair.Leaf; now.After(leaf.NotAfter) {
		return nil, fmt.Errorf("%s: the certificate in %s was valid until %s: renew it, or correct the system clock",
			c.variable("CERT_FILE"), c.CertFile, leaf.NotAfter.UTC().Format(time.RFC3339))
	} else if now.Before(leaf.NotBefore) {
		return nil, fmt.Errorf("%s: the certificate in %s is not valid before %s: correct the system clock",
			c.variable("CERT_FILE"), c.CertFile, leaf.NotBefore.UTC().Format(time.RFC3339))
	}

	cfg.Certificates = []tls.Certificate{pair}
	return cfg, nil
}

// Certificates reloads the PEM files for each new connection. It compares their contents, because
// modification times can miss two writes in quick succession.
//
// During rotation the certificate and key may briefly mismatch. Invalid files are therefore logged
// once, and the previous ones stay in use.
type Certificates struct {
	cfg TLSConfig
	log *slog.Logger
	now func() time.Time

	mu struct {
		sync.Mutex
		files  pemFiles // the contents from which config was built
		config *tls.Config
		logged string // the last reload error that was logged
	}
}

// NewCertificates reads the files, which must be valid.
func NewCertificates(cfg TLSConfig, log *slog.Logger) (*Certificates, error) {
	files, err := cfg.read()
	if err != nil {
		return nil, err
	}

	config, err := cfg.build(files, time.Now())
	if err != nil {
		return nil, err
	}

	c := &Certificates{cfg: cfg, log: log, now: time.Now}
	c.mu.files = files
	c.mu.config = config
	return c, nil
}

// Current returns the configuration for a new connection. The caller must not modify it.
func (c *Certificates) Current() *tls.Config {
	c.mu.Lock()
	defer c.mu.Unlock()

	files, err := c.cfg.read()
	if err != nil {
		return c.keepPreviousLocked(err)
	}
	if files.equal(c.mu.files) {
		c.mu.logged = ""
		return c.mu.config
	}

	config, err := c.cfg.build(files, c.now())
	if err != nil {
		return c.keepPreviousLocked(err)
	}

	c.mu.files = files
	c.mu.config = config
	c.mu.logged = ""

	attrs := []any{"ca_file", c.cfg.CAFile}
	if len(config.Certificates) > 0 {
		attrs = append(attrs, "cert_file", c.cfg.CertFile, "valid_until", config.Certificates[0].Leaf.NotAfter)
	}

	c.log.Info("new certificates are in use for new connections", attrs...)
	return config
}

// keepPreviousLocked returns the configuration in use, and logs once why it stays.
func (c *Certificates) keepPreviousLocked(err error) *tls.Config {
	if text := err.Error(); text != c.mu.logged {
		c.mu.logged = text
		c.log.Warn("new certificates cannot be used: keeping the previous ones", "error", err)
	}
	return c.mu.config
}

// dial opens a TLS connection with the current certificates.
func (c *Certificates) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := (&net.Dialer{Timeout: dialTimeout}).DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}

	config := c.Current().Clone()
	if config.ServerName == "" {
		config.ServerName, _, err = net.SplitHostPort(addr)
		if err != nil {
			return nil, errors.Join(fmt.Errorf("read the broker's address: %w", err), conn.Close())
		}
	}

	c.cfg.verifyBroker(config)
	secured := tls.Client(conn, config)
	attempt, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()

	if err := secured.HandshakeContext(attempt); err != nil {
		conn.Close()
		return nil, fmt.Errorf("tls handshake: %w", err)
	}

	return secured, nil
}

// WithPrefix returns the settings for variables whose names begin with another prefix.
func (c TLSConfig) WithPrefix(prefix string) TLSConfig {
	c.prefix = prefix
	return c
}
