// Package servercert verifies the certificates of PostgreSQL and Kafka servers as libpq and Java do. It replaces
// the verification of crypto/tls, which can neither match a common name nor verify the CA alone.
package servercert

import (
	"crypto/tls"
	"crypto/x509"
	"slices"
)

// VerifyFull makes config accept only a certificate for host that one of its current RootCAs has signed.
func VerifyFull(config *tls.Config, host string) {
	verify(config, func(chains [][]*x509.Certificate) error { return verifyHost(chains, host) })
}

// VerifyCA makes config accept any certificate that one of its current RootCAs has signed. Without
// RootCAs it is VerifyFull, because anybody can obtain a certificate from the system's CAs.
func VerifyCA(config *tls.Config, host string) {
	if config.RootCAs == nil {
		VerifyFull(config, host)
		return
	}
	verify(config, func([][]*x509.Certificate) error { return nil })
}

func verify(config *tls.Config, check func(chains [][]*x509.Certificate) error) {
	roots := config.RootCAs
	config.InsecureSkipVerify = true
	config.VerifyConnection = func(state tls.ConnectionState) error {
		options := x509.VerifyOptions{Roots: roots, Intermediates: x509.NewCertPool()}
		for _, issuer := range state.PeerCertificates[1:] { // a client always has the server's certificate
			options.Intermediates.AddCert(issuer)
		}

		chains, err := state.PeerCertificates[0].Verify(options)
		if err != nil {
			return &tls.CertificateVerificationError{UnverifiedCertificates: state.PeerCertificates, Err: err}
		}

		if err := check(chains); err != nil {
			return &tls.CertificateVerificationError{UnverifiedCertificates: state.PeerCertificates, Err: err}
		}
		return nil
	}
}

// verifyHost follows RFC 2818: the common name counts if the certificate has no
// alternative DNS name, but it never matches an IP address.
func verifyHost(chains [][]*x509.Certificate, host string) error {
	leaf := *chains[0][0]
	if len(leaf.DNSNames) == 0 && leaf.Subject.CommonName != "" && slices.ContainsFunc(chains, allowsAnyName) {
		leaf.DNSNames = []string{leaf.Subject.CommonName}
	}
	return leaf.VerifyHostname(host)
}

// allowsAnyName reports whether a chain has no constraints on DNS names. crypto/x509 does not apply
// them to a common name.
func allowsAnyName(chain []*x509.Certificate) bool {
	return !slices.ContainsFunc(chain, func(c *x509.Certificate) bool { return len(c.PermittedDNSDomains)+len(c.ExcludedDNSDomains) > 0 })
}
