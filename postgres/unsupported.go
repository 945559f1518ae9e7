package postgres

import (
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

const (
	noJava       = "the relay cannot load Java classes: remove it, and "
	noRevocation = "certificate revocation lists are not supported: remove it, and replace the CA if a server's key is compromised"
	noOAuth      = "OAuth is not supported for PostgreSQL: remove it, and use a password or a client certificate"
	noSCRAMKeys  = "SCRAM keys are not supported: remove it, and use the password"
)

// unsupported lists the parameters of libpq and JDBC that the relay can neither honour nor safely ignore.
var unsupported = []struct {
	name, variable string
	harmless       []string                          // values that ask for nothing, in upper or lower case
	matters        func(*pgconn.FallbackConfig) bool // the hosts on which the parameter has an effect; nil means all
	reason         string
}{
	{name: "gssencmode", variable: "PGGSSENCMODE", harmless: []string{"disable", "allow", "prefer"},
		reason: "GSSAPI encryption is not supported: remove it, and use sslmode=verify-full"},
	{name: "requiressl", variable: "PGREQUIRESSL", harmless: []string{"0"}, matters: isUnencrypted, reason: "it is obsolete: use sslmode=require"},
	{name: "requirepeer", variable: "PGREQUIREPEER", matters: isSocket,
		reason: "the relay cannot check the server's user: remove it, and let only that user write to the socket's directory"},
	{name: "sslcrl", variable: "PGSSLCRL", matters: isVerified, reason: noRevocation},
	{name: "sslcrldir", variable: "PGSSLCRLDIR", matters: isVerified, reason: noRevocation},
	{name: "oauth_issuer", reason: noOAuth},
	{name: "oauth_client_id", reason: noOAuth},
	{name: "oauth_client_secret", reason: noOAuth},
	{name: "oauth_scope", reason: noOAuth},
	{name: "oauth_ca_file", reason: noOAuth},
	{name: "scram_client_key", reason: noSCRAMKeys},
	{name: "scram_server_key", reason: noSCRAMKeys},

	{name: "authenticationPluginClassName", reason: noJava + "use a password, a client certificate or aws_iam=true"},
	{name: "socketFactory", reason: noJava + "connect to the server's address or through a proxy"},
	{name: "sslhostnameverifier", harmless: []string{"org.postgresql.ssl.PGjdbcHostnameVerifier"}, reason: noJava + "use sslmode=verify-full"},
	{name: "sslpasswordcallback", reason: noJava + "decrypt the key of sslkey with openssl pkey"},
	{name: "localSocketAddress", reason: "the relay cannot choose its local address: remove it"},
	{name: "readOnly", harmless: []string{"false"}, reason: "the relay must write: remove it"},
	{name: "scramMaxIterations", harmless: []string{"0"}, reason: "the relay's limit is fixed: remove it"},
}

// refuseUnsupported removes those parameters from the server's settings, and fails if one asks for something.
// The error omits the value, which could be a secret.
func refuseUnsupported(cfg *pgconn.Config) error {
	for _, p := range unsupported {
		value, source := takeParameter(cfg, p.name, p.variable)
		if value == "" || slices.ContainsFunc(p.harmless, func(v string) bool { return strings.EqualFold(v, value) }) {
			continue
		}
		if p.matters == nil || slices.ContainsFunc(attempts(cfg), p.matters) {
			return fmt.Errorf("%s sets %s, but %s", source, p.name, p.reason)
		}
	}
	return nil
}

func isUnencrypted(a *pgconn.FallbackConfig) bool { return a.TLSConfig == nil && !isSocket(a) }

// isVerified reports whether verifyServers has set up a check of the host's certificate.
func isVerified(a *pgconn.FallbackConfig) bool {
	return a.TLSConfig != nil && a.TLSConfig.VerifyConnection != nil
}
