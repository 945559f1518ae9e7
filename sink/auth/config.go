// Package auth secures the connections to Kafka with TLS and SASL: certificates, passwords, Kerberos, OAuth and
// Amazon MSK's IAM. It reloads credentials as they are rotated, and explains failures.
// Users may not rely on this package.
//
// Package sink exports its settings under the same names.
package auth

import (
	"log/slog"

	"github.com/twmb/franz-go/pkg/kgo"
)

// Config holds the security settings of a client.
type Config struct {
	TLS  TLSConfig
	SASL SASLConfig
}

// Warnings describes settings that are valid but probably unintended.
func (c *Config) Warnings() []string { return c.SASL.warnings(c.TLS.Enabled) }

// Options returns the client's options for TLS and SASL.
func (c *Config) Options(log *slog.Logger) ([]kgo.Opt, error) {
	var opts []kgo.Opt
	if c.TLS.Enabled {
		certificates, err := NewCertificates(c.TLS, log)
		if err != nil {
			return nil, err
		}
		opts = append(opts, kgo.Dialer(certificates.dial))
	}

	mechanism, err := c.SASL.mechanism(log)
	if err != nil {
		return nil, err
	}
	if mechanism != nil {
		opts = append(opts, kgo.SASL(mechanism))
	}

	return opts, nil
}
