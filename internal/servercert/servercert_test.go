package servercert

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"testing"
)

func TestCommonNameDoesNotEvadeNameConstraints(t *testing.T) {
	chain := []*x509.Certificate{{Subject: pkix.Name{CommonName: "kafka.test"}}, {PermittedDNSDomains: []string{"other.test"}}}
	if verifyHost([][]*x509.Certificate{chain}, "kafka.test") == nil {
		t.Error("a CA for other.test has certified kafka.test")
	}
}
