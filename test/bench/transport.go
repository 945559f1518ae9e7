package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/migrations"
	"walrelay/test/harness"
	"walrelay/test/harness/kraft"
)

// The values of --socket. With secure, the measured programs use TLS to both servers and SCRAM to
// PostgreSQL. Writers and the observing consumer never use TLS, because they are not being compared.
const (
	secure     = "TLS"
	plainTCP   = "TCP"
	unixSocket = "unix"
)

const (
	relayRole    = "bench_relay"
	nearListener = "NEAR"
)

// adminURL connects as the superuser.
func (d *database) adminURL() string { return d.pg.SocketURL(d.name) }

// url is the DATABASE_URL of a measured program.
func (d *database) url() string { return d.urlOf(relayRole) }

func (d *database) urlOf(role string) string {
	switch d.socket {
	case secure:
		return harness.SecureURL(d.pg.URL(d.name), role)
	case unixSocket:
		return strings.Replace(d.adminURL(), "postgres@", role+"@", 1)
	}
	return strings.Replace(d.pg.URL(d.name), "postgres@", role+"@", 1)
}

// createRole applies the script of "walrelay migrate role". One backlog is published with several
// values of RELAY_AFTER_PUBLISH, so the role can both mark and delete rows.
func (d *database) createRole(ctx context.Context, role string, o migrations.Options) error {
	var statements []string
	for _, after := range []string{"mark", "delete"} {
		script, err := migrations.Role(o, role, after)
		if err != nil {
			return err
		}
		statements = append(statements, script)
	}

	if d.socket == secure {
		statements = append(statements, harness.RequirePasswordSQL(role))
	}
	return execute(ctx, d.adminURL(), statements...)
}

// listener returns a broker listener for the measured programs.
func (b *bench) listener(name, advertised string) kraft.Listener {
	l := kraft.Listener{Name: name, Protocol: "PLAINTEXT", Advertised: advertised}
	if b.socket == secure {
		l.Protocol = "SSL"
		l.Settings = map[string]string{"ssl.keystore.type": "PEM", "ssl.keystore.location": b.keystore()}
	}
	return l
}

func (b *bench) keystore() string    { return filepath.Join(b.folder.Path, "broker.pem") }
func (b *bench) certificate() string { return filepath.Join(b.folder.Path, "broker.crt") }

// createCertificate writes the broker's key and certificate, and returns a client's configuration.
func (b *bench) createCertificate() (*tls.Config, error) {
	certificate, key, err := harness.SelfSigned()
	if err == nil {
		err = errors.Join(os.WriteFile(b.certificate(), certificate, 0o600), os.WriteFile(b.keystore(), append(key, certificate...), 0o600))
	}
	if err != nil {
		return nil, fmt.Errorf("create the broker's certificate: %w", err)
	}

	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(certificate)
	return &tls.Config{RootCAs: roots}, nil
}

// kafkaTarget is how the measured programs connect to Kafka.
type kafkaTarget struct {
	addr string
	tls  *tls.Config // nil for plain TCP
}

// kafkaEnv returns the settings of walrelay and of the polling worker.
func (b *bench) kafkaEnv() []string {
	env := []string{"KAFKA_BROKERS=" + b.target.addr}
	if b.target.tls != nil {
		env = append(env, "KAFKA_TLS=true", "KAFKA_TLS_CA_FILE="+b.certificate())
	}
	return env
}

// connectSettings returns the corresponding properties of a Kafka Connect worker.
func (b *bench) connectSettings() map[string]string {
	settings := map[string]string{}
	if b.target.tls == nil {
		return settings
	}

	for _, client := range []string{"", "producer.", "admin."} {
		settings[client+"security.protocol"] = "SSL"
		settings[client+"ssl.truststore.type"] = "PEM"
		settings[client+"ssl.truststore.location"] = b.certificate()
	}
	return settings
}

// baselineClient returns a client that connects like the measured programs.
func (b *bench) baselineClient(opts ...kgo.Opt) (*kgo.Client, error) {
	return kgo.NewClient(append(opts, kgo.SeedBrokers(b.target.addr), kgo.DialTLSConfig(b.target.tls))...)
}
