package sink

import (
	"errors"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// brokerScheme is what the scheme of a broker's address says about the connection.
type brokerScheme struct{ tls, unencrypted, sasl bool }

// brokerSchemes has Kafka's security protocols and the schemes of hosting services, in lower case.
// Any other scheme may be the name of a listener, which does not tell its protocol.
var brokerSchemes = map[string]brokerScheme{
	"kafka":          {},
	"tcp":            {},
	"plaintext":      {unencrypted: true},
	"ssl":            {tls: true},
	"tls":            {tls: true},
	"kafka+ssl":      {tls: true},
	"sasl_plaintext": {unencrypted: true, sasl: true},
	"sasl_ssl":       {tls: true, sasl: true},
}

// hostname rejects URL syntax, quotes and list separators.
var hostname = regexp.MustCompile(`^[^\s/@'";,]+$`)

// ResolveSchemes returns c with its brokers as host:port, and with TLS enabled if a scheme asks for it.
// It leaves an invalid address as it is, for Validate to report.
func (c Config) ResolveSchemes() Config {
	for _, broker := range c.Brokers {
		name, _, found := strings.Cut(strings.TrimSpace(broker), "://")
		if found && brokerSchemes[strings.ToLower(name)].tls {
			c.TLS.Enabled = true
		}
	}

	c.Brokers = slices.Clone(c.Brokers)
	for i, broker := range c.Brokers {
		if address, err := c.address(broker); err == nil {
			c.Brokers[i] = address
		}
	}

	return c
}

// address returns the host:port of an entry of Brokers.
func (c Config) address(broker string) (string, error) {
	address := strings.TrimSpace(broker)
	if name, rest, found := strings.Cut(address, "://"); found {
		if err := c.checkScheme(name); err != nil {
			return "", err
		}
		address = strings.TrimSuffix(rest, "/")
	}

	host, port, err := net.SplitHostPort(address)
	if err != nil || !hostname.MatchString(host) {
		return "", errors.New("not an address: write host:port, for instance kafka-1:9092")
	}

	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return "", fmt.Errorf("%q is not a port: use 1 to 65535", port)
	}
	return address, nil
}

// checkScheme returns an error unless the connection will be what the scheme says.
func (c Config) checkScheme(name string) error {
	scheme, known := brokerSchemes[strings.ToLower(name)]
	switch {
	case !known:
		return errors.New("the scheme is not one of Kafka's security protocols: write host:port, and set KAFKA_TLS and KAFKA_SASL_MECHANISM as needed")
	case scheme.unencrypted && c.TLS.Enabled:
		return errors.New("the scheme means no TLS, but KAFKA_TLS or another address asks for it: use the broker's TLS port without this scheme, or disable TLS")
	case scheme.sasl && c.SASL.Mechanism == "":
		return errors.New("the scheme asks for SASL: set KAFKA_SASL_MECHANISM and its credentials")
	}
	return nil
}
