package sink

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"

	"walrelay/internal/rotation"
	"walrelay/sink/auth"
)

func secretOf(value string) (s auth.Secret) {
	_ = s.UnmarshalText([]byte(value)) // it cannot fail
	return s
}

// Validation reports each mistake with the name of its variable.
func TestSecurityIsValidated(t *testing.T) {
	dir := t.TempDir()
	file := func(name, content string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}

	text := file("text", "no PEM at all")
	encrypted := file("encrypted", "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n")
	for name, c := range map[string]struct {
		tls  auth.TLSConfig
		sasl auth.SASLConfig
		want []string // a substring of each expected error, in order
	}{
		"nothing":             {},
		"tls":                 {tls: auth.TLSConfig{Enabled: true}},
		"file without tls":    {tls: auth.TLSConfig{CAFile: text}, want: []string{"KAFKA_TLS_CA_FILE has no effect without KAFKA_TLS=true"}},
		"missing key":         {tls: auth.TLSConfig{Enabled: true, CertFile: text}, want: []string{"KAFKA_TLS_KEY_FILE is not set"}},
		"missing certificate": {tls: auth.TLSConfig{Enabled: true, KeyFile: text}, want: []string{"KAFKA_TLS_CERT_FILE is not set"}},
		"no such file": {tls: auth.TLSConfig{Enabled: true, CAFile: "/nowhere/ca"},
			want: []string{"KAFKA_TLS_CA_FILE: the file cannot be read: no such file"}},
		"no certificates":   {tls: auth.TLSConfig{Enabled: true, CAFile: text}, want: []string{"contains no PEM certificate"}},
		"invalid pair":      {tls: auth.TLSConfig{Enabled: true, CertFile: text, KeyFile: text}, want: []string{"KAFKA_TLS_KEY_FILE: " + text + " contains no"}},
		"no verification":   {tls: auth.TLSConfig{Enabled: true, Verify: "none"}, want: []string{`KAFKA_TLS_VERIFY: "none" is unknown`}},
		"any public CA":     {tls: auth.TLSConfig{Enabled: true, Verify: "ca"}, want: []string{"KAFKA_TLS_VERIFY=ca needs KAFKA_TLS_CA_FILE"}},
		"missing keytab":    {sasl: auth.SASLConfig{Mechanism: "GSSAPI"}, want: []string{"KAFKA_SASL_KERBEROS_KEYTAB_FILE is not set"}},
		"keytab alone":      {sasl: auth.SASLConfig{Kerberos: auth.KerberosConfig{KeytabFile: text}}, want: []string{"KEYTAB_FILE has no effect"}},
		"encrypted key":     {tls: auth.TLSConfig{Enabled: true, CertFile: text, KeyFile: encrypted}, want: []string{"openssl pkey -in " + encrypted}},
		"old version":       {tls: auth.TLSConfig{Enabled: true, MinVersion: "1.1"}, want: []string{`KAFKA_TLS_MIN_VERSION: "1.1" is unknown`}},
		"unknown mechanism": {sasl: auth.SASLConfig{Mechanism: "plain", Username: "u"}, want: []string{`KAFKA_SASL_MECHANISM: "plain" is unknown: use PLAIN`}},
		"mechanism alone":   {sasl: auth.SASLConfig{Mechanism: "PLAIN"}, want: []string{"KAFKA_SASL_USERNAME is not set", "KAFKA_SASL_PASSWORD is not set"}},
		"user alone": {sasl: auth.SASLConfig{Username: "u", Password: secretOf("x")},
			want: []string{"KAFKA_SASL_USERNAME has no effect", "KAFKA_SASL_PASSWORD has no effect"}},
		"user with a token": {sasl: auth.SASLConfig{Mechanism: "OAUTHBEARER", Username: "u", OAuth: auth.OAuthConfig{Token: secretOf("x")}},
			want: []string{"KAFKA_SASL_USERNAME has no effect with"}},
		"msk":                {sasl: auth.SASLConfig{Mechanism: "AWS_MSK_IAM"}},
		"oauth with nothing": {sasl: auth.SASLConfig{Mechanism: "OAUTHBEARER"}, want: []string{"KAFKA_SASL_OAUTH_TOKEN_URL is not set"}},
		"token and url": {sasl: auth.SASLConfig{Mechanism: "OAUTHBEARER", OAuth: auth.OAuthConfig{Token: secretOf("x"), TokenURL: "https://i/t"}},
			want: []string{"are both set"}},
		"url alone": {sasl: auth.SASLConfig{Mechanism: "OAUTHBEARER", OAuth: auth.OAuthConfig{TokenURL: "https://i/t"}},
			want: []string{"KAFKA_SASL_OAUTH_CLIENT_ID is not set", "KAFKA_SASL_OAUTH_CLIENT_SECRET is not set"}},
		"password in the url": {sasl: auth.SASLConfig{Mechanism: "OAUTHBEARER", OAuth: auth.OAuthConfig{TokenURL: "https://u:hunter22@i/t",
			ClientID: "c", ClientSecret: secretOf("x")}}, want: []string{"KAFKA_SASL_OAUTH_TOKEN_URL is not a URL"}},
		"token with Bearer": {sasl: auth.SASLConfig{Mechanism: "OAUTHBEARER", OAuth: auth.OAuthConfig{Token: secretOf("Bearer hunter22")}},
			want: []string{"KAFKA_SASL_OAUTH_TOKEN contains whitespace"}},
		"extension": {sasl: auth.SASLConfig{Mechanism: "OAUTHBEARER", OAuth: auth.OAuthConfig{Token: secretOf("x"), Extensions: map[string]string{"auth": "y"}}},
			want: []string{`KAFKA_SASL_OAUTH_EXTENSIONS: "auth"`}},
	} {
		t.Run(strings.ReplaceAll(name, " ", "-"), func(t *testing.T) {
			errs := append(c.tls.Validate(), c.sasl.Validate()...)
			if len(errs) != len(c.want) {
				t.Fatalf("%d problems, want %d: %v", len(errs), len(c.want), errs)
			}
			for i, err := range errs {
				if !strings.Contains(err.Error(), c.want[i]) || strings.Contains(err.Error(), "hunter22") {
					t.Errorf("got %v, want %s", err, c.want[i])
				}
			}
		})
	}
}

func TestWarningsAboutClearText(t *testing.T) {
	for _, c := range []struct {
		tls  bool
		sasl auth.SASLConfig
		want string
	}{
		{false, auth.SASLConfig{}, ""},
		{true, auth.SASLConfig{Mechanism: "PLAIN"}, ""},
		{false, auth.SASLConfig{Mechanism: "PLAIN"}, "sends the password over the network in clear text"},
		{false, auth.SASLConfig{Mechanism: "SCRAM-SHA-512"}, "are not encrypted"},
		{false, auth.SASLConfig{Mechanism: "OAUTHBEARER"}, "sends the token over the network in clear text"},
		{true, auth.SASLConfig{Mechanism: "OAUTHBEARER", OAuth: auth.OAuthConfig{TokenURL: "http://issuer/token"}}, "is not https"},
		{true, auth.SASLConfig{Mechanism: "OAUTHBEARER", OAuth: auth.OAuthConfig{TokenURL: "http://127.0.0.1/token"}}, ""},
	} {
		got := strings.Join(Config{TLS: auth.TLSConfig{Enabled: c.tls}, SASL: c.sasl}.Warnings(), "\n")
		if c.want == "" && got != "" || !strings.Contains(got, c.want) {
			t.Errorf("%+v: %q, want %q", c, got, c.want)
		}
	}
}

func TestSecretsAreRedacted(t *testing.T) {
	cfg := Config{
		SASL: auth.SASLConfig{Mechanism: "PLAIN", Password: secretOf("hunter22"),
			OAuth: auth.OAuthConfig{Token: secretOf("hunter22"), ClientSecret: secretOf("hunter22")}},
	}

	var out bytes.Buffer
	for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%q", "%x"} {
		fmt.Fprintf(&out, verb+"\n", cfg)
		fmt.Fprintf(&out, verb+"\n", &cfg.SASL.Password)
	}

	encoded, err := json.Marshal(cfg)
	if err != nil {
		t.Fatal(err)
	}
	out.Write(encoded)
	slog.New(slog.NewTextHandler(&out, nil)).Info("config", "kafka", cfg, "password", cfg.SASL.Password)
	slog.New(slog.NewJSONHandler(&out, nil)).Info("config", "kafka", cfg, "password", cfg.SASL.Password)
	if text := out.String(); strings.Contains(text, "hunter22") || strings.Contains(text, fmt.Sprintf("%x", "hunter22")) {
		t.Errorf("printed:\n%s", text)
	}
}

func TestRecordsSurviveAnAuthFailure(t *testing.T) {
	for _, err := range []error{
		fmt.Errorf("login: %w", kerr.SaslAuthenticationFailed),
		kerr.UnsupportedSaslMechanism,
		&net.OpError{Op: "remote error", Err: errors.New("tls: bad")},
		missingKeytabError(t),
	} {
		if !auth.IsFailure(err) || Classify(err) != Session {
			t.Errorf("%v: class %v: records must stay while the relay is refused", err, Classify(err))
		}
	}
}

// missingKeytabError returns the error of a mechanism that cannot obtain its credentials.
func missingKeytabError(t *testing.T) error {
	t.Helper()
	opts, err := Config{SASL: auth.SASLConfig{Mechanism: "GSSAPI"}}.Connect(slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}

	client, err := kgo.NewClient(append(opts, kgo.DisableClientMetrics())...)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	_, _, err = client.OptValue(kgo.SASL).([]sasl.Mechanism)[0].Authenticate(t.Context(), "kafka:9092")
	return err
}

// An authentication failure is fatal at startup, but retried for five minutes after an earlier success.
func TestAuthFailureStopsTheRelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := kgo.BrokerMetadata{NodeID: 1, Host: "kafka", Port: 9093}
		refusal := fmt.Errorf("%w: no", kerr.SaslAuthenticationFailed)
		var log bytes.Buffer
		start := func() *connectivity {
			return newConnectivity(&Config{SASL: auth.SASLConfig{Mechanism: "PLAIN"}}, slog.New(slog.NewTextHandler(&log, nil)))
		}

		ended := func(r *connectivity) error {
			select {
			case err := <-r.fatal:
				return err
			default:
				return nil
			}
		}

		r := start()
		r.OnBrokerRead(node, 36, 0, 0, 0, nil) // the SASLAuthenticate response that carries the error
		r.OnBrokerConnect(node, 0, nil, refusal)
		if err := ended(r); err == nil || !errors.Is(err, kerr.SaslAuthenticationFailed) || !strings.Contains(err.Error(), "KAFKA_SASL_PASSWORD") {
			t.Errorf("first login: %v", err)
		}

		r = start()
		r.OnBrokerRead(node, 3, 0, 0, 0, nil)
		time.Sleep(livenessWindow)
		r.OnBrokerConnect(node, 0, nil, refusal)
		time.Sleep(5*time.Minute - time.Second)
		r.OnBrokerConnect(node, 0, nil, refusal)
		if err := ended(r); err != nil {
			t.Errorf("ended within the wait: %v", err)
		}

		r.OnBrokerRead(node, 3, 0, 0, 0, nil) // a Metadata response: authenticated
		time.Sleep(rotation.GracePeriod)
		r.OnBrokerConnect(node, 0, nil, refusal)
		if err := ended(r); err != nil {
			t.Errorf("ended by an old refusal: %v", err)
		}

		time.Sleep(rotation.GracePeriod / 2)
		r.OnBrokerConnect(node, 0, nil, &net.OpError{Op: "dial", Err: errors.New("connection refused")}) // an outage in between
		time.Sleep(rotation.GracePeriod / 2)
		r.OnBrokerConnect(node, 0, nil, refusal)
		if err := ended(r); err != nil {
			t.Errorf("an outage counts as a refusal: %v", err)
		}

		time.Sleep(rotation.GracePeriod)
		r.OnBrokerConnect(node, 0, nil, refusal)
		if err := ended(r); err == nil {
			t.Error("still retrying after the grace period")
		}
	})
}
