package auth

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/twmb/franz-go/pkg/sasl"
	saslplain "github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"walrelay/internal/plain"
)

// SASLConfig holds the Kafka authentication settings.
type SASLConfig struct {
	Mechanism string `env:"KAFKA_SASL_MECHANISM" case:"upper" doc:"Authentication mechanism: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, GSSAPI (Kerberos), OAUTHBEARER or AWS_MSK_IAM (using the AWS SDK's credential chain); empty disables SASL."`
	Username  string `env:"KAFKA_SASL_USERNAME" doc:"User name for PLAIN and SCRAM. For GSSAPI, the principal, which is needed only if the keytab has several."`
	Password  Secret `env:"KAFKA_SASL_PASSWORD" secret:"true" doc:"Password for PLAIN and SCRAM."`
	Kerberos  KerberosConfig
	OAuth     OAuthConfig
}

// The values of KAFKA_SASL_MECHANISM.
const (
	mechanismPlain       = "PLAIN"
	mechanismScramSHA256 = "SCRAM-SHA-256"
	mechanismScramSHA512 = "SCRAM-SHA-512"
	mechanismKerberos    = "GSSAPI"
	mechanismOAuth       = "OAUTHBEARER"
	mechanismMSK         = "AWS_MSK_IAM"
)

// Validate reports settings that the mechanism requires but lacks, or does not use.
func (c SASLConfig) Validate() []error {
	password := c.Mechanism == mechanismPlain || c.Mechanism == mechanismScramSHA256 || c.Mechanism == mechanismScramSHA512
	oauth := c.Mechanism == mechanismOAuth
	kerberos := c.Mechanism == mechanismKerberos
	if !password && !oauth && !kerberos && c.Mechanism != "" && c.Mechanism != mechanismMSK {
		return []error{fmt.Errorf("KAFKA_SASL_MECHANISM: %q is unknown: use PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, GSSAPI, OAUTHBEARER or AWS_MSK_IAM", c.Mechanism)}
	}

	var errs []error
	for _, s := range []struct {
		name             string
		set, used, needs bool
	}{
		{"KAFKA_SASL_USERNAME", c.Username != "", password || kerberos, password},
		{"KAFKA_SASL_PASSWORD", c.Password.IsSet(), password, true},
		{keytabSetting, c.Kerberos.KeytabFile != "", kerberos, true},
		{"KAFKA_SASL_KERBEROS_SERVICE_NAME", c.Kerberos.ServiceName != "", kerberos, false},
		{"KAFKA_SASL_OAUTH_TOKEN", c.OAuth.Token.IsSet(), oauth, false},
		{"KAFKA_SASL_OAUTH_TOKEN_URL", c.OAuth.TokenURL != "", oauth, false},
		{"KAFKA_SASL_OAUTH_CLIENT_ID", c.OAuth.ClientID != "", oauth, false},
		{"KAFKA_SASL_OAUTH_CLIENT_SECRET", c.OAuth.ClientSecret.IsSet(), oauth, false},
		{"KAFKA_SASL_OAUTH_SCOPE", c.OAuth.Scope != "", oauth, false},
		{"KAFKA_SASL_OAUTH_AUDIENCE", c.OAuth.Audience != "", oauth, false},
		{"KAFKA_SASL_OAUTH_EXTENSIONS", len(c.OAuth.Extensions) > 0, oauth, false},
	} {
		switch {
		case s.set && c.Mechanism == "":
			errs = append(errs, fmt.Errorf("%s has no effect without KAFKA_SASL_MECHANISM: set both or neither", s.name))
		case s.set && !s.used:
			errs = append(errs, fmt.Errorf("%s has no effect with KAFKA_SASL_MECHANISM=%s: unset it", s.name, c.Mechanism))
		case s.used && s.needs && !s.set:
			errs = append(errs, fmt.Errorf("%s is not set: KAFKA_SASL_MECHANISM=%s needs it", s.name, c.Mechanism))
		}
	}

	if oauth {
		errs = append(errs, c.OAuth.Validate()...)
	}
	if kerberos && c.Kerberos.KeytabFile != "" {
		errs = append(errs, c.Kerberos.validate(c.Username)...)
	}

	return errs
}

// warnings describes settings that expose credentials or are probably mistyped.
func (c SASLConfig) warnings(tls bool) []string {
	var all []string
	if plain.Value(c.Password.value) != c.Password.value {
		all = append(all, "KAFKA_SASL_PASSWORD has spaces or quotes around it, which are taken as part of the password")
	}

	switch {
	case tls:
	case c.Mechanism == mechanismPlain:
		all = append(all, "KAFKA_SASL_MECHANISM=PLAIN without KAFKA_TLS=true sends the password over the network in clear text")
	case c.Mechanism == mechanismOAuth:
		all = append(all, "KAFKA_SASL_MECHANISM=OAUTHBEARER without KAFKA_TLS=true sends the token over the network in clear text")
	case c.Mechanism != "":
		all = append(all, "KAFKA_SASL_MECHANISM="+c.Mechanism+" without KAFKA_TLS=true: authentication and events are not encrypted")
	}

	if c.Mechanism == mechanismOAuth {
		all = append(all, c.OAuth.warnings()...)
	}

	return all
}

// mechanism returns nil if SASL is disabled. kgo requests the credentials again for each connection
// and reauthentication.
func (c SASLConfig) mechanism(log *slog.Logger) (sasl.Mechanism, error) {
	password := NewSecretFile(c.Password, "KAFKA_SASL_PASSWORD", log)
	auth := func(context.Context) (scram.Auth, error) {
		return scram.Auth{User: c.Username, Pass: password.Read()}, nil
	}
	switch c.Mechanism {
	case "":
		return nil, nil
	case mechanismPlain:
		return saslplain.Plain(func(context.Context) (saslplain.Auth, error) {
			return saslplain.Auth{User: c.Username, Pass: password.Read()}, nil
		}), nil
	case mechanismScramSHA256:
		return scram.Sha256(auth), nil
	case mechanismScramSHA512:
		return scram.Sha512(auth), nil
	case mechanismKerberos:
		return kerberosAuth{cfg: c.Kerberos, principal: c.Username}, nil
	case mechanismOAuth:
		return c.OAuth.mechanism(log), nil
	case mechanismMSK:
		return mskMechanism(), nil
	}
	return nil, errors.New("unknown SASL mechanism " + c.Mechanism) // unreachable after Validate
}
