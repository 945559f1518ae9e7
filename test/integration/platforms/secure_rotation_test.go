package platforms

import (
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"walrelay/test/integration/fixture"
)

// The client certificate is replaced while the relay runs: first by a mismatched pair, then by a
// valid one with another name. An ACL denies the old name, which proves that the new one is used.
func (cl *cluster) rotatedCertificate(t *testing.T) {
	dir := t.TempDir()
	cert := inDir(dir, "tls.crt")
	key := inDir(dir, "tls.key")
	first := cl.ca.Issue(t, "first", time.Now().Add(time.Hour))
	second := cl.ca.Issue(t, "second", time.Now().Add(time.Hour))
	copyFile(t, first.CertFile, cert)
	copyFile(t, first.KeyFile, key)
	f := cl.fixture(t, "MTLS", cl.tlsEnv("KAFKA_TLS_CERT_FILE="+cert, "KAFKA_TLS_KEY_FILE="+key))
	r := start(t, f).Ready(t)
	f.DB.Exec(t, insertRow)
	f.Events(t, 1)

	copyFile(t, second.CertFile, cert) // the key is still the old one
	cl.mtls.Cut()
	f.DB.Exec(t, insertRow)
	await(t, r, "new certificates cannot be used: keeping the previous ones", "are not a valid key pair")
	f.Events(t, 2)

	cl.mtls.Cut()
	f.DB.Exec(t, insertRow)
	f.Events(t, 3)
	if n := strings.Count(r.Log(), "new certificates cannot be used"); n != 1 {
		t.Errorf("logged %d times that the certificate does not fit", n)
	}

	copyFile(t, second.KeyFile, key)
	deny := kadm.NewACLs().Deny("User:CN=first").DenyHosts("*").Allow("User:*").AllowHosts("*").
		Operations(kadm.OpAll).Topics(f.Service).ResourcePatternType(kadm.ACLPatternPrefixed)
	if _, err := kadm.NewClient(cl.kafka.Client(t)).CreateACLs(fixture.Within(t, fixture.Limit), deny); err != nil {
		t.Fatal(err)
	}

	cl.mtls.Cut()
	f.DB.Exec(t, insertRow)
	f.Events(t, 4)
	await(t, r, "new certificates are in use")
	f.Settled(t)
	r.Stop(t)
}

// The password changes on the broker first, and later in the relay's file. The relay logs the
// failed reauthentication and recovers without a restart.
func (cl *cluster) rotatedPassword(t *testing.T) {
	const user, renewed = "rotated", password + "-2"
	cl.user(t, user, password)
	path := inDir(t.TempDir(), "password")
	writeFile(t, path, []byte(password))
	f := cl.fixture(t, "RENEW", cl.tlsEnv("KAFKA_SASL_MECHANISM=SCRAM-SHA-512", "KAFKA_SASL_USERNAME="+user, "KAFKA_SASL_PASSWORD_FILE="+path))
	r := start(t, f).Ready(t)
	f.DB.Exec(t, insertRow)
	f.Events(t, 1)

	cl.user(t, user, renewed)
	cl.renew.Cut()
	f.DB.Exec(t, insertRow)
	await(t, r, "SASL_AUTHENTICATION_FAILED", `"wait":"5m0s"`)
	if !r.Running() {
		t.Fatal("the relay exited")
	}

	writeFile(t, path, []byte(renewed))
	f.Events(t, 2)
	await(t, r, "kafka reachable again")
	f.Settled(t)
	r.Stop(t)
	// Allow one message for the closed connection and one for the rejected password.
	if n := strings.Count(r.Log(), "kafka unreachable"); n > 2 {
		t.Errorf("logged %d times that kafka cannot be reached", n)
	}
}

// With four-second tokens, the relay must reauthenticate with a new token before each expires.
func (cl *cluster) renewedToken(t *testing.T) {
	// Not parallel: the issuer's token lifetime is shared.
	cl.issuer.lifetime.Store(int64(4 * time.Second))
	defer cl.issuer.lifetime.Store(int64(time.Hour))
	issued := cl.issuer.issued.Load()
	f := cl.fixture(t, "LOGIN", cl.tlsEnv(append(cl.client(password), "KAFKA_SASL_MECHANISM=OAUTHBEARER")...))
	r := start(t, f).Ready(t)

	written := 0
	for limit := time.Now().Add(fixture.Limit); cl.issuer.issued.Load() < issued+3; written++ {
		if time.Now().After(limit) {
			t.Fatalf("%d tokens were requested", cl.issuer.issued.Load()-issued)
		}
		f.DB.Text(t, insertRow+" RETURNING id") // Exec would connect each time
		time.Sleep(100 * time.Millisecond)      // a light write load
	}
	f.Events(t, written)
	f.Settled(t)
	r.Stop(t)
	if strings.Contains(r.Log(), `"level":"WARN"`) {
		t.Errorf("warnings while tokens were renewed:\n%s", r.Log())
	}
}
