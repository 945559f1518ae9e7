package auth

import (
	"crypto/tls"
	"errors"
	"fmt"

	"walrelay/internal/servercert"
)

// verifyCA is the value of KAFKA_TLS_VERIFY that does not verify the host name.
const verifyCA = "ca"

func (c TLSConfig) validateVerify() error {
	switch {
	case c.Verify != "" && c.Verify != "full" && c.Verify != verifyCA:
		return fmt.Errorf("KAFKA_TLS_VERIFY: %q is unknown: use full or ca; verification cannot be turned off", c.Verify)
	case c.Verify == verifyCA && c.CAFile == "":
		return errors.New("KAFKA_TLS_VERIFY=ca needs KAFKA_TLS_CA_FILE: anybody can obtain a certificate from the system's CAs")
	}
	return nil
}

// verifyBroker applies KAFKA_TLS_VERIFY. config must have its ServerName.
func (c TLSConfig) verifyBroker(config *tls.Config) {
	if c.Verify == verifyCA {
		servercert.VerifyCA(config, config.ServerName)
	} else {
		servercert.VerifyFull(config, config.ServerName)
	}
}
