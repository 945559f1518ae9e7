package auth

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/jcmturner/gokrb5/v8/iana/errorcode"
	"github.com/jcmturner/gokrb5/v8/krberror"
	"github.com/twmb/franz-go/pkg/sasl"
)

// KerberosConfig configures GSSAPI.
type KerberosConfig struct {
	KeytabFile  string `env:"KAFKA_SASL_KERBEROS_KEYTAB_FILE" doc:"Keytab for GSSAPI. It is reloaded for each new connection."`
	ServiceName string `env:"KAFKA_SASL_KERBEROS_SERVICE_NAME" doc:"First part of the brokers' principals, their sasl.kerberos.service.name; kafka if empty."`
	ConfigFile  string `env:"KRB5_CONFIG" doc:"Kerberos configuration that lists the KDCs for GSSAPI; /etc/krb5.conf if empty."`
}

const (
	keytabSetting = "KAFKA_SASL_KERBEROS_KEYTAB_FILE"
	reachKDC      = "check that the realm's KDCs, from KRB5_CONFIG or DNS, are running and can be reached over TCP"
)

func (c KerberosConfig) validate(principal string) []error {
	var errs []error
	if strings.ContainsAny(c.ServiceName, "/@") {
		errs = append(errs, errors.New("KAFKA_SASL_KERBEROS_SERVICE_NAME is a whole principal: set only the part before the slash, such as kafka"))
	}

	if _, err := c.newClient(principal); err != nil {
		errs = append(errs, err)
	}
	return errs
}

// kerberosAuth obtains new tickets for each authentication. Connections are rare, and without a cache
// there is no ticket that could expire or outlive a change of the relay's or a broker's key.
type kerberosAuth struct {
	cfg       KerberosConfig
	principal string
}

// Name implements sasl.Mechanism.
func (kerberosAuth) Name() string { return mechanismKerberos }

// Authenticate implements sasl.Mechanism. The library allows each KDC 5 s to connect and 5 s to respond.
func (k kerberosAuth) Authenticate(ctx context.Context, addr string) (sasl.Session, []byte, error) {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, nil, fmt.Errorf("read the broker's address: %w", err)
	}

	host = strings.ToLower(strings.TrimSuffix(host, ".")) // as in a service principal (RFC 4120, section 6.2.1)
	krb, err := k.cfg.newClient(k.principal)
	if err != nil {
		return nil, nil, &tokenError{err: err, denied: true, hint: "restore the file"}
	}
	defer krb.client.Destroy() // stops its renewal of tickets; the session needs only the key

	service := cmp.Or(k.cfg.ServiceName, "kafka")
	err = kerberosLogins.guard(fmt.Sprintf("%s %x %s", krb.principal(), krb.id.checksum, k.cfg.ConfigFile), krb.login)
	if err != nil {
		return nil, nil, explainKerberos(err, krb.principal(), service+"/"+host)
	}

	session, message, err := krb.authenticate(ctx, service, host)
	if err != nil {
		return nil, nil, explainKerberos(err, krb.principal(), service+"/"+host)
	}

	return session, message, nil
}

// mentions reports whether the text of err has one of the parts. The library formats the causes of
// its errors instead of wrapping them.
func mentions(err error, parts ...string) bool {
	return err != nil && slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(err.Error(), part) })
}

func isKDCUnavailable(err error) bool {
	return mentions(err, krberror.NetworkingError, errorcode.Lookup(errorcode.KDC_ERR_SVC_UNAVAILABLE))
}

func isWrongKey(err error) bool {
	return mentions(err, errorcode.Lookup(errorcode.KDC_ERR_PREAUTH_FAILED), krberror.DecryptingError, krberror.EncryptingError)
}

// explainKerberos classifies a failure to obtain a ticket.
func explainKerberos(err error, principal, service string) *tokenError {
	code := errorcode.Lookup
	e := &tokenError{err: fmt.Errorf("obtain a Kerberos ticket of %s for %s: %w", principal, service, err), denied: true}
	switch {
	case isKDCUnavailable(err):
		e.denied = false
		e.hint = reachKDC
		e.err = fmt.Errorf("the broker answers, but no KDC does: %w", e.err)
	case mentions(err, code(errorcode.KRB_AP_ERR_SKEW), code(errorcode.KDC_ERR_NEVER_VALID), "clock skew"):
		e.hint = "the clocks of this machine and the KDC differ too much: synchronize them"
	case mentions(err, code(errorcode.KDC_ERR_C_PRINCIPAL_UNKNOWN)):
		e.hint = "the KDC does not know the principal " + principal + ": check KAFKA_SASL_USERNAME and " + keytabSetting
	case mentions(err, code(errorcode.KDC_ERR_S_PRINCIPAL_UNKNOWN)):
		e.hint = "the KDC does not know the service " + service + ": set KAFKA_SASL_KERBEROS_SERVICE_NAME to the brokers' sasl.kerberos.service.name, " +
			"and use the host names of their principals in KAFKA_BROKERS and advertised.listeners"
	case mentions(err, code(errorcode.KDC_ERR_CLIENT_REVOKED), code(errorcode.KDC_ERR_NAME_EXP), code(errorcode.KDC_ERR_KEY_EXPIRED)):
		e.hint = "the principal " + principal + " is locked, disabled or expired: have the KDC's administrator restore it"
	case mentions(err, code(errorcode.KDC_ERR_ETYPE_NOSUPP)):
		e.hint = "give the principals " + principal + " and " + service + " AES keys, and export the keytabs again"
	case isWrongKey(err):
		e.hint = "the keytab does not have the current key of " + principal + ": replace " + keytabSetting + " with a new export"
	default:
		e.denied = mentions(err, krberror.KDCError)
		e.hint = "check KRB5_CONFIG, and see the KDC's log"
	}
	return e
}
