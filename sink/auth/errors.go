package auth

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// IsFailure reports whether a connection failed because of certificates or credentials.
func IsFailure(err error) bool {
	if token, ok := errors.AsType[*tokenError](err); ok {
		return token.denied
	}
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return true
	}
	if kafka, ok := errors.AsType[*kerr.Error](err); ok {
		return isSASLError(kafka)
	}
	return isTLSAlert(err)
}

// isSASLError reports whether the code occurs only during authentication.
func isSASLError(err *kerr.Error) bool {
	switch err {
	case kerr.SaslAuthenticationFailed, kerr.UnsupportedSaslMechanism, kerr.IllegalSaslState,
		kerr.DelegationTokenAuthDisabled, kerr.DelegationTokenNotFound, kerr.DelegationTokenExpired,
		kerr.DelegationTokenAuthorizationFailed:
		return true
	}
	return false
}

// isTLSAlert reports whether the peer sent a TLS alert. crypto/tls does not export that type.
func isTLSAlert(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "remote error"
}

// isOtherProtocol reports whether kgo has read something other than a response, such as a TLS alert, or the HTTP
// error with which an ingress answers plaintext. That error has no type.
func isOtherProtocol(err error) bool {
	return err != nil && strings.Contains(err.Error(), "invalid large response size")
}

// Explain diagnoses a failed first connection. hint is empty unless the error points to TLS or SASL.
func (c *Config) Explain(err error) (hint string, refused bool) {
	return cmp.Or(c.AuthHint(err), c.ProtocolHint(err)), IsFailure(err)
}

// AuthHint suggests a fix for an authentication failure. It returns "" for other errors.
func (c *Config) AuthHint(err error) string {
	if token, ok := errors.AsType[*tokenError](err); ok {
		return token.hint
	}
	if kafka, ok := errors.AsType[*kerr.Error](err); ok && isSASLError(kafka) {
		return c.saslHint(kafka)
	}
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return c.certificateHint(err)
	}

	switch {
	case isTLSAlert(err) && c.TLS.CertFile == "":
		return "the broker rejected the TLS handshake: if it requires a client certificate, set KAFKA_TLS_CERT_FILE and KAFKA_TLS_KEY_FILE; " +
			"otherwise check KAFKA_TLS_MIN_VERSION"
	case isTLSAlert(err):
		return "the broker rejected the TLS handshake: check that it trusts the certificate of KAFKA_TLS_CERT_FILE"
	}

	return ""
}

// ProtocolHint suggests a fix if the error indicates that client and listener disagree about TLS or
// SASL. It applies only before the first successful connection; later the same errors mean an
// outage.
func (c *Config) ProtocolHint(err error) string {
	const otherPort = "or use another port in KAFKA_BROKERS"
	_, notTLS := errors.AsType[tls.RecordHeaderError](err)
	_, eof := errors.AsType[*kgo.ErrFirstReadEOF](err)
	switch {
	case c.SASL.Mechanism == mechanismKerberos && errors.Is(err, context.DeadlineExceeded):
		return "check KAFKA_BROKERS, and " + reachKDC
	case notTLS:
		return "the listener does not use TLS: set KAFKA_TLS=false, " + otherPort
	case eof && c.TLS.Enabled && c.TLS.CertFile != "":
		return "the listener may not use TLS (set KAFKA_TLS=false, " + otherPort + "), or not trust the certificate of KAFKA_TLS_CERT_FILE"
	case eof && c.TLS.Enabled && c.SASL.Mechanism != "":
		return "the listener may not use TLS (set KAFKA_TLS=false, " + otherPort + "), or require a client certificate (KAFKA_TLS_CERT_FILE)"
	case eof && c.TLS.Enabled:
		return "the listener may not use TLS (set KAFKA_TLS=false, " +
			otherPort + "), or require authentication (KAFKA_SASL_MECHANISM) or a client certificate (KAFKA_TLS_CERT_FILE)"
	case eof && c.SASL.Mechanism == "":
		return "the listener may require TLS (set KAFKA_TLS=true) or require authentication (set KAFKA_SASL_MECHANISM)"
	case eof, !c.TLS.Enabled && isOtherProtocol(err):
		return "the listener probably requires TLS: set KAFKA_TLS=true, " + otherPort
	}
	return ""
}

func (c *Config) saslHint(err *kerr.Error) string {
	switch err {
	case kerr.SaslAuthenticationFailed:
		switch c.SASL.Mechanism {
		case mechanismOAuth:
			return "check that the brokers accept tokens of this issuer, audience and scope, and KAFKA_SASL_OAUTH_EXTENSIONS"
		case mechanismKerberos:
			return "check that the brokers' keytabs have the current key of their principals, that their clocks agree with this machine's, " +
				"and that their sasl.kerberos.principal.to.local.rules match the relay's principal"
		case mechanismMSK:
			return "check that the AWS identity has kafka-cluster:Connect on this cluster, AWS_REGION, and the clock"
		}
		return "check KAFKA_SASL_USERNAME and KAFKA_SASL_PASSWORD, and that the user exists for " + c.SASL.Mechanism
	case kerr.UnsupportedSaslMechanism:
		return "this listener does not offer KAFKA_SASL_MECHANISM=" + c.SASL.Mechanism + ": use one of its sasl.enabled.mechanisms"
	case kerr.IllegalSaslState:
		return "this listener does not use SASL: unset KAFKA_SASL_MECHANISM, or use the SASL port in KAFKA_BROKERS"
	}
	return "check the credentials and the ACLs of the relay's user"
}

func (c *Config) certificateHint(err error) string {
	if _, ok := errors.AsType[x509.HostnameError](err); ok {
		return "use a host name from the broker's certificate, or set it as KAFKA_TLS_SERVER_NAME; " +
			"if the certificates have no usable name, set KAFKA_TLS_VERIFY=ca with KAFKA_TLS_CA_FILE"
	}
	if invalid, ok := errors.AsType[x509.CertificateInvalidError](err); ok && invalid.Reason == x509.Expired {
		return "renew the broker's certificate, or correct the system clock"
	}

	if c.TLS.CAFile == "" {
		return "set KAFKA_TLS_CA_FILE to the CA that signed the brokers' certificates"
	}
	return "check that KAFKA_TLS_CA_FILE contains the CA that signed the brokers' certificates"
}
