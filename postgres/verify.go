package postgres

import (
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/internal/servercert"
)

// verifyServers replaces the verification that pgx has configured for sslmode. That one rejects a certificate
// with only a common name, which libpq accepts.
func verifyServers(cfg *pgconn.Config) {
	for _, a := range attempts(cfg) {
		switch c := a.TLSConfig; {
		case c == nil:
		case !c.InsecureSkipVerify:
			servercert.VerifyFull(c, a.Host)
		case c.VerifyPeerCertificate != nil:
			c.VerifyPeerCertificate = nil
			servercert.VerifyCA(c, a.Host)
		}
	}
}

// reloadRootCAs rereads the sslrootcert of the URL into cfg, which must be a copy. If reading fails,
// the certificates from startup are used. The client certificate is read during each handshake.
func reloadRootCAs(cfg *pgconn.Config, text string) {
	stale := attemptsWithRoots(cfg)
	if len(stale) == 0 {
		return
	}

	now, err := ParseURL(text)
	if err != nil {
		return
	}

	for _, fresh := range attemptsWithRoots(&now.Config) {
		for _, a := range stale {
			if a.Host == fresh.Host && fresh.TLSConfig.VerifyConnection != nil { // the callback refers to the certificates and the host
				a.TLSConfig.RootCAs = fresh.TLSConfig.RootCAs
				a.TLSConfig.VerifyConnection = fresh.TLSConfig.VerifyConnection
			}
		}
	}
}

func attemptsWithRoots(cfg *pgconn.Config) []*pgconn.FallbackConfig {
	return slices.DeleteFunc(attempts(cfg), func(a *pgconn.FallbackConfig) bool { return a.TLSConfig == nil || a.TLSConfig.RootCAs == nil })
}
