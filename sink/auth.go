package sink

import (
	"log/slog"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/sink/auth"
)

// The settings for TLS and SASL. Package kafkaauth implements them.

// TLSConfig holds the TLS settings for broker connections.
type TLSConfig struct {
	Enabled    bool   `env:"KAFKA_TLS" envDefault:"false" doc:"Connect to the brokers with TLS. Certificates are always verified."`
	CAFile     string `env:"KAFKA_TLS_CA_FILE" doc:"PEM file of CA certificates; the system's CAs if empty. The CA, certificate and key files are reloaded for each new connection."`
	CertFile   string `env:"KAFKA_TLS_CERT_FILE" doc:"PEM file with the client certificate and its chain, for mutual TLS."`
	KeyFile    string `env:"KAFKA_TLS_KEY_FILE" doc:"Unencrypted PEM file with the client certificate's private key."`
	ServerName string `env:"KAFKA_TLS_SERVER_NAME" doc:"Name to verify in broker certificates, if it differs from the host name."`
	Verify     string `env:"KAFKA_TLS_VERIFY" case:"lower" envDefault:"full" doc:"What to verify in broker certificates: full (the CA and the host name) or ca (only the CA, which requires KAFKA_TLS_CA_FILE)."`
	MinVersion string `env:"KAFKA_TLS_MIN_VERSION" envDefault:"1.2" doc:"Minimum TLS version: 1.2 or 1.3."`
}

// SASLConfig holds the Kafka authentication settings.
type SASLConfig struct {
	Mechanism string `env:"KAFKA_SASL_MECHANISM" case:"upper" doc:"Authentication mechanism: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, GSSAPI (Kerberos), OAUTHBEARER or AWS_MSK_IAM (using the AWS SDK's credential chain); empty disables SASL."`
	Username  string `env:"KAFKA_SASL_USERNAME" doc:"User name for PLAIN and SCRAM. For GSSAPI, the principal, which is needed only if the keytab has several."`
	Password  Secret `env:"KAFKA_SASL_PASSWORD" secret:"true" doc:"Password for PLAIN and SCRAM."`
	Kerberos  KerberosConfig
	OAuth     OAuthConfig
}

// KerberosConfig configures GSSAPI.
type KerberosConfig struct {
	KeytabFile  string `env:"KAFKA_SASL_KERBEROS_KEYTAB_FILE" doc:"Keytab for GSSAPI. It is reloaded for each new connection."`
	ServiceName string `env:"KAFKA_SASL_KERBEROS_SERVICE_NAME" doc:"First part of the brokers' principals, their sasl.kerberos.service.name; kafka if empty."`
	ConfigFile  string `env:"KRB5_CONFIG" doc:"Kerberos configuration that lists the KDCs for GSSAPI; /etc/krb5.conf if empty."`
}

// OAuthConfig configures OAUTHBEARER with either a token or a token endpoint.
type OAuthConfig struct {
	Token        Secret            `env:"KAFKA_SASL_OAUTH_TOKEN" secret:"true" doc:"Externally renewed OAUTHBEARER token. If given as a file, it is reloaded for each authentication."`
	TokenURL     string            `env:"KAFKA_SASL_OAUTH_TOKEN_URL" doc:"OAUTHBEARER token endpoint for the client credentials grant. Tokens are renewed before they expire."`
	ClientID     string            `env:"KAFKA_SASL_OAUTH_CLIENT_ID" doc:"Client id for the token endpoint."`
	ClientSecret Secret            `env:"KAFKA_SASL_OAUTH_CLIENT_SECRET" secret:"true" doc:"Client secret for the token endpoint."`
	Scope        string            `env:"KAFKA_SASL_OAUTH_SCOPE" doc:"Space-separated scopes to request."`
	Audience     string            `env:"KAFKA_SASL_OAUTH_AUDIENCE" doc:"Audience to request, if the token endpoint requires one."`
	Extensions   map[string]string `env:"KAFKA_SASL_OAUTH_EXTENSIONS" envKeyValSeparator:"=" doc:"SASL extensions for the broker, such as logicalCluster=lkc-1,identityPoolId=pool-2."`
}

// Validate checks the settings and parses the certificate files.
func (c TLSConfig) Validate() []error { return c.auth().Validate() }

// Validate reports settings that the mechanism requires but lacks, or does not use.
func (c SASLConfig) Validate() []error { return c.auth().Validate() }

// Validate reports missing, conflicting and malformed settings.
func (c OAuthConfig) Validate() []error { return c.auth().Validate() }

// Connect returns the kgo options for TLS and SASL. Clients that share them also share the cached
// certificates and tokens.
func (c Config) Connect(log *slog.Logger) ([]kgo.Opt, error) { return c.auth().Options(log) }

func (c *Config) auth() *auth.Config {
	return &auth.Config{TLS: c.TLS.auth(), SASL: c.SASL.auth()}
}

func (c TLSConfig) auth() auth.TLSConfig {
	return auth.TLSConfig{
		Enabled:    c.Enabled,
		CAFile:     c.CAFile,
		CertFile:   c.CertFile,
		KeyFile:    c.KeyFile,
		ServerName: c.ServerName,
		Verify:     c.Verify,
		MinVersion: c.MinVersion,
	}
}

func (c SASLConfig) auth() auth.SASLConfig {
	return auth.SASLConfig{
		Mechanism: c.Mechanism,
		Username:  c.Username,
		Password:  c.Password.auth(),
		Kerberos:  auth.KerberosConfig(c.Kerberos),
		OAuth:     c.OAuth.auth(),
	}
}

func (c OAuthConfig) auth() auth.OAuthConfig {
	return auth.OAuthConfig{
		Token:        c.Token.auth(),
		TokenURL:     c.TokenURL,
		ClientID:     c.ClientID,
		ClientSecret: c.ClientSecret.auth(),
		Scope:        c.Scope,
		Audience:     c.Audience,
		Extensions:   c.Extensions,
	}
}
