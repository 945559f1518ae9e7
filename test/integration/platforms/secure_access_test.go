package platforms

import (
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"walrelay/test/integration/fixture"
)

// testTLS covers the supported certificate configurations.
func (cl *cluster) testTLS(t *testing.T) {
	t.Parallel()
	f := cl.sharedFixture(t)
	f.Consumer(t) // outlives the cases

	client := cl.ca.Issue(t, "relay", time.Now().Add(time.Hour))
	pair := []string{"KAFKA_TLS_CERT_FILE=" + client.CertFile, "KAFKA_TLS_KEY_FILE=" + client.KeyFile}
	for name, c := range map[string]struct {
		listener string
		env      map[string]string
	}{
		"tls":                {"TLS", cl.tlsEnv()},
		"tls-1.3":            {"TLS", cl.tlsEnv("KAFKA_TLS_MIN_VERSION=1.3")},
		"client-certificate": {"MTLS", cl.tlsEnv(pair...)},
		"server-name":        {"ELSEWHERE", cl.tlsEnv("KAFKA_TLS_SERVER_NAME=kafka.internal")},
		"only-the-ca":        {"ELSEWHERE", cl.tlsEnv("KAFKA_TLS_VERIFY=ca")},
	} {
		t.Run(name, func(t *testing.T) {
			cl.configure(t, f, c.listener, c.env)
			expectDelivery(t, f)
		})
	}
}

// testSASL covers each authentication mechanism.
func (cl *cluster) testSASL(t *testing.T) {
	t.Parallel()
	f := cl.sharedFixture(t)
	f.Consumer(t) // outlives the cases

	dir := t.TempDir()
	secret := inDir(dir, "password")
	token := inDir(dir, "token")
	writeFile(t, secret, []byte(password+"\n"))
	writeFile(t, token, []byte(cl.issuer.token(time.Hour, audience)+"\n"))
	user := []string{"KAFKA_SASL_USERNAME=relay", "KAFKA_SASL_PASSWORD=" + password}
	mechanism := func(name string, more ...string) map[string]string {
		return cl.tlsEnv(append(more, "KAFKA_SASL_MECHANISM="+name)...)
	}

	for name, env := range map[string]map[string]string{
		"plain":              mechanism("PLAIN", user...),
		"scram-sha-256":      mechanism("SCRAM-SHA-256", user...),
		"scram-sha-512":      mechanism("SCRAM-SHA-512", user...),
		"password-file":      mechanism("SCRAM-SHA-512", "KAFKA_SASL_USERNAME=relay", "KAFKA_SASL_PASSWORD_FILE="+secret),
		"client-credentials": mechanism("OAUTHBEARER", cl.client(password)...),
		"token-file":         mechanism("OAUTHBEARER", "KAFKA_SASL_OAUTH_TOKEN_FILE="+token),
	} {
		t.Run(name, func(t *testing.T) {
			cl.configure(t, f, "LOGIN", env)
			log := expectDelivery(t, f)
			if strings.Contains(log, `"level":"WARN"`) {
				t.Errorf("warnings:\n%s", log)
			}
		})
	}

	t.Run("without-tls", func(t *testing.T) {
		cl.configure(t, f, "OPEN", mechanism("PLAIN", append(user, "KAFKA_TLS=", "KAFKA_TLS_CA_FILE=")...))
		fixture.Contains(t, expectDelivery(t, f), "sends the password over the network in clear text")
	})
}

// client returns the settings for fetching tokens from the issuer.
func (cl *cluster) client(secret string) []string {
	return []string{
		"KAFKA_SASL_OAUTH_TOKEN_URL=" + cl.issuer.url, "KAFKA_SASL_OAUTH_CLIENT_ID=relay",
		"KAFKA_SASL_OAUTH_CLIENT_SECRET=" + secret, "KAFKA_SASL_OAUTH_SCOPE=produce",
	}
}

// Invalid certificates or credentials make the relay exit at its first connection.
func (cl *cluster) testAuthFailures(t *testing.T) {
	t.Parallel()
	f := cl.sharedFixture(t)
	untrusted := cl.untrustedCA.Issue(t, "relay", time.Now().Add(time.Hour))
	login := func(mechanism string, more ...string) map[string]string {
		return cl.tlsEnv(append([]string{"KAFKA_SASL_MECHANISM=" + mechanism, "KAFKA_SASL_USERNAME=relay", "KAFKA_SASL_PASSWORD=" + password}, more...)...)
	}

	token := func(more ...string) map[string]string {
		return cl.tlsEnv(append(more, "KAFKA_SASL_MECHANISM=OAUTHBEARER")...)
	}

	wrong := "KAFKA_SASL_PASSWORD=another"
	for name, c := range map[string]struct {
		listener string
		env      map[string]string
		want     []string
	}{
		"wrong-ca":       {"TLS", cl.tlsEnv("KAFKA_TLS_CA_FILE=" + cl.untrustedCA.File), []string{"unknown authority", "KAFKA_TLS_CA_FILE contains"}},
		"no-ca":          {"TLS", cl.tlsEnv("KAFKA_TLS_CA_FILE="), []string{"unknown authority", "the CA that signed", "KAFKA_TLS_CA_FILE"}},
		"wrong-name":     {"ELSEWHERE", cl.tlsEnv(), []string{"127.0.0.1", "KAFKA_TLS_SERVER_NAME"}},
		"expired-broker": {"EXPIRED", cl.tlsEnv(), []string{"expired", "renew the broker's certificate"}},
		"no-certificate": {"MTLS", cl.tlsEnv(), []string{"certificate", "KAFKA_TLS_CERT_FILE"}},
		"untrusted-certificate": {"MTLS", cl.tlsEnv("KAFKA_TLS_CERT_FILE="+untrusted.CertFile, "KAFKA_TLS_KEY_FILE="+untrusted.KeyFile),
			[]string{"certificate", "trusts the certificate of KAFKA_TLS_CERT_FILE"}},
		"plain-wrong-password": {"LOGIN", login("PLAIN", wrong), []string{"SASL_AUTHENTICATION_FAILED", "KAFKA_SASL_USERNAME and KAFKA_SASL_PASSWORD"}},
		"scram-wrong-password": {"LOGIN", login("SCRAM-SHA-256", wrong), []string{"SASL_AUTHENTICATION_FAILED", "KAFKA_SASL_PASSWORD"}},
		"unknown-user": {"LOGIN", login("SCRAM-SHA-512", "KAFKA_SASL_USERNAME=nobody"),
			[]string{"SASL_AUTHENTICATION_FAILED", "the user exists for SCRAM-SHA-512"}},
		"mechanism-not-offered": {"STRICT", login("SCRAM-SHA-256"),
			[]string{"UNSUPPORTED_SASL_MECHANISM", "KAFKA_SASL_MECHANISM=SCRAM-SHA-256", "sasl.enabled.mechanisms"}},
		"login-not-asked-for": {"TLS", login("SCRAM-SHA-256"), []string{"ILLEGAL_SASL_STATE", "unset KAFKA_SASL_MECHANISM"}},
		"wrong-client-secret": {"LOGIN", token(cl.client("another")...), []string{"401", "invalid_client", "KAFKA_SASL_OAUTH_CLIENT_SECRET"}},
		"token-for-others":    {"LOGIN", token("KAFKA_SASL_OAUTH_TOKEN=" + cl.issuer.token(time.Hour, "others")), []string{"issuer, audience and scope"}},
		"token-expired":       {"LOGIN", token("KAFKA_SASL_OAUTH_TOKEN=" + cl.issuer.token(-time.Hour, audience)), []string{"issuer, audience and scope"}},
	} {
		t.Run(name, func(t *testing.T) {
			cl.configure(t, f, c.listener, c.env)
			expectExit(t, f, c.want...)
		})
	}
}

// A TLS or SASL mismatch looks like an outage, so the relay keeps retrying and logs a hint.
func (cl *cluster) testMismatch(t *testing.T) {
	t.Parallel()
	f := cl.sharedFixture(t)
	for name, c := range map[string]struct {
		listener string
		env      map[string]string
		want     string
	}{
		"plaintext-to-tls": {"TLS", nil, "KAFKA_TLS=true"},
		"tls-to-plaintext": {"", cl.tlsEnv(), "KAFKA_TLS=false"},
		"no-login":         {"LOGIN", cl.tlsEnv(), "KAFKA_SASL_MECHANISM"},
		"no-login-no-tls":  {"OPEN", nil, "KAFKA_SASL_MECHANISM"},
	} {
		t.Run(name, func(t *testing.T) {
			cl.configure(t, f, c.listener, c.env)
			r := start(t, f)
			await(t, r, "kafka unreachable", `"remedy":"`)

			_, remedy, _ := strings.Cut(r.Log(), `"remedy":"`)
			remedy, _, _ = strings.Cut(remedy, `"`)
			t.Log(remedy)
			fixture.Contains(t, remedy, c.want)
			if !r.Running() {
				t.Error("the relay exited")
			}
			r.Stop(t)
		})
	}
}

// If one topic denies writes, the relay logs the missing ACL and continues with other topics. It
// recovers when the ACL is granted.
func (cl *cluster) forbiddenTopic(t *testing.T) {
	const user = "limited"
	cl.user(t, user, password)
	f := cl.fixture(t, "LOGIN", cl.tlsEnv("KAFKA_SASL_MECHANISM=SCRAM-SHA-512", "KAFKA_SASL_USERNAME="+user, "KAFKA_SASL_PASSWORD="+password))
	admin := kadm.NewClient(cl.kafka.Client(t))
	ctx := fixture.Within(t, fixture.Limit)
	secret := f.Service + ".secret"
	if _, err := admin.CreateTopic(ctx, 1, 1, nil, secret); err != nil {
		t.Fatal(err)
	}

	deny := kadm.NewACLs().Deny("User:" + user).DenyHosts("*").Operations(kadm.OpWrite).Topics(secret).ResourcePatternType(kadm.ACLPatternLiteral)
	everybody := kadm.NewACLs().Allow("User:*").AllowHosts("*").Operations(kadm.OpAll).Topics(secret).ResourcePatternType(kadm.ACLPatternLiteral)
	for _, acl := range []*kadm.ACLBuilder{everybody, deny} {
		if _, err := admin.CreateACLs(ctx, acl); err != nil {
			t.Fatal(err)
		}
	}

	r := start(t, f).Ready(t)
	f.DB.Exec(t, insertRow)
	f.Events(t, 1)

	insertSecret := `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, topic) VALUES ('Order', '42', 'OrderCreated', '` + secret + `')`
	f.DB.Exec(t, insertSecret)
	await(t, r, "topic cannot be written to", secret, "TOPIC_AUTHORIZATION_FAILED", "grant the relay's user Write on the topic")

	const more = 5
	for range more {
		f.DB.Text(t, insertSecret+" RETURNING id")
		f.DB.Text(t, insertRow+" RETURNING id")
	}
	f.Events(t, 1+more)
	if _, err := admin.DeleteACLs(ctx, deny); err != nil {
		t.Fatal(err)
	}
	f.Events(t, 2+2*more)
	f.Settled(t)
	if n := strings.Count(r.Log(), `"msg":"streaming"`); n > 2 {
		t.Errorf("%d sessions for one topic that was refused, want 2 at most", n)
	}
	r.Stop(t)
	f.Verify(t, f.Rows(t))
}

// Without access to its transactional id, the relay exits and names the setting and the ACL.
func (cl *cluster) forbiddenTransactions(t *testing.T) {
	const user, id = "untransacted", "forbidden"
	cl.user(t, user, password)
	f := cl.fixture(t, "LOGIN", cl.tlsEnv("KAFKA_SASL_MECHANISM=SCRAM-SHA-512", "KAFKA_SASL_USERNAME="+user, "KAFKA_SASL_PASSWORD="+password,
		"RELAY_DELIVERY=exactly-once", "KAFKA_TRANSACTIONAL_ID="+id))
	admin := kadm.NewClient(cl.kafka.Client(t))
	deny := kadm.NewACLs().Deny("User:" + user).DenyHosts("*").Operations(kadm.OpWrite).TransactionalIDs(id).ResourcePatternType(kadm.ACLPatternPrefixed)
	if _, err := admin.CreateACLs(fixture.Within(t, fixture.Limit), deny); err != nil {
		t.Fatal(err)
	}
	f.DB.Exec(t, insertRow)
	expectExit(t, f, "TRANSACTIONAL_ID_AUTHORIZATION_FAILED", "KAFKA_TRANSACTIONAL_ID", "Write and Describe")
}
