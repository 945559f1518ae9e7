package harness

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"maps"
	"net"
	"net/url"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/localdev"
)

const (
	// PasswordGroup is the role whose members can connect only with TLS and SCRAM. Other roles are
	// trusted, so that the connections that set up a test stay cheap.
	PasswordGroup = "password_logins"

	// Password is the password that RequirePasswordSQL sets.
	Password = "correct-horse"

	// verifier is what PostgreSQL stores for Password. Deriving it for each role would cost as much as a new session.
	verifier = "SCRAM-SHA-256$4096:d2FscmVsYXktaGFybmVzcw==$bj/06qQW2ydcRhxzyeaDP0HY3NSzdMhbo21V2v37OlA=:fB8XVuJ585LnIfQUbTMHXmIQEX4BfhOrdoJKxmxzCjs="

	// HBA is the pg_hba.conf of every server.
	HBA = `hostssl all +` + PasswordGroup + ` 127.0.0.1/32 scram-sha-256
host all +` + PasswordGroup + ` 127.0.0.1/32 reject
host all all 127.0.0.1/32 trust
host replication all 127.0.0.1/32 trust
local all all trust
local replication all trust
`
)

// StartPostgres starts a server that offers TLS and has the role PasswordGroup.
func StartPostgres(ctx context.Context, o localdev.Options) (*localdev.Server, error) {
	certificate, key, err := SelfSigned()
	if err != nil {
		return nil, err
	}

	o.Files = map[string][]byte{"server.crt": certificate, "server.key": key, "pg_hba.conf": []byte(HBA)}
	settings := map[string]string{"ssl": "on"}
	maps.Copy(settings, o.Settings)
	o.Settings = settings
	server, err := localdev.New(ctx, o)
	if err != nil {
		return nil, err
	}

	conn, err := pgx.Connect(ctx, server.SocketURL("postgres"))
	if err == nil {
		// The server may be set up to wait for a synchronous standby that does not exist yet.
		_, err = conn.Exec(ctx, "SET synchronous_commit = local; CREATE ROLE "+PasswordGroup)
		err = errors.Join(err, conn.Close(ctx))
	}
	if err != nil {
		return nil, errors.Join(err, server.Close())
	}
	return server, nil
}

// RequirePasswordSQL returns the statements after which a role can connect only through SecureURL.
func RequirePasswordSQL(role string) string {
	quoted := pgx.Identifier{role}.Sanitize()
	return "ALTER ROLE " + quoted + " PASSWORD '" + verifier + "'; GRANT " + PasswordGroup + " TO " + quoted
}

// SecureURL changes a TCP URL of the harness so that it connects as role, with TLS and Password.
func SecureURL(database, role string) string {
	u, err := url.Parse(database)
	if err != nil {
		panic("harness: " + err.Error()) // a bug: the harness generated the URL
	}
	query := u.Query()
	query.Set("sslmode", "require")
	u.User = url.UserPassword(role, Password)
	u.RawQuery = query.Encode()
	return u.String()
}

// SelfSigned returns a server certificate for 127.0.0.1 and its private key, both in PEM format.
func SelfSigned() (certificate, key []byte, err error) {
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}

	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: "127.0.0.1"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(0, 1, 0),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}

	der, err := x509.CreateCertificate(rand.Reader, template, template, &private.PublicKey, private)
	if err != nil {
		return nil, nil, err
	}
	key, err = x509.MarshalPKCS8PrivateKey(private)
	return encode("CERTIFICATE", der), encode("PRIVATE KEY", key), err
}
