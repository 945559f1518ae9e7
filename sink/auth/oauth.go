package auth

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"golang.org/x/oauth2"
	"golang.org/x/oauth2/clientcredentials"
)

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

// extensionName matches a key of RFC 7628. The key "auth" is reserved for the token.
var extensionName = regexp.MustCompile(`^[A-Za-z]+$`)

// Validate reports missing, conflicting and malformed settings.
func (c OAuthConfig) Validate() []error {
	var errs []error
	bad := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	switch {
	case c.Token.IsSet() && c.TokenURL != "":
		bad("KAFKA_SASL_OAUTH_TOKEN and KAFKA_SASL_OAUTH_TOKEN_URL are both set: keep one")
	case c.Token.IsSet():
		if strings.ContainsAny(c.Token.value, " \t\r\n\x01") {
			bad("KAFKA_SASL_OAUTH_TOKEN contains whitespace: set the token alone, without the word Bearer")
		}
	case c.TokenURL == "":
		bad("KAFKA_SASL_OAUTH_TOKEN_URL is not set: KAFKA_SASL_MECHANISM=OAUTHBEARER needs it with client id and secret, or KAFKA_SASL_OAUTH_TOKEN")
	default:
		if u, err := url.Parse(c.TokenURL); err != nil || u.Host == "" || u.Scheme != "https" && u.Scheme != "http" || u.User != nil {
			bad("KAFKA_SASL_OAUTH_TOKEN_URL is not a URL of a token endpoint: write https://host/path, without user or password")
		}

		if c.ClientID == "" {
			bad("KAFKA_SASL_OAUTH_CLIENT_ID is not set: the token endpoint requires it")
		}
		if !c.ClientSecret.IsSet() {
			bad("KAFKA_SASL_OAUTH_CLIENT_SECRET is not set: the token endpoint requires it")
		}
	}

	for name, value := range c.Extensions {
		if !extensionName.MatchString(name) || name == "auth" || strings.Contains(value, "\x01") {
			bad("KAFKA_SASL_OAUTH_EXTENSIONS: %q is not an extension: write name=value,name=value with alphabetic names", name)
		}
	}

	return errs
}

func (c OAuthConfig) warnings() []string {
	u, err := url.Parse(c.TokenURL)
	if err != nil || u.Scheme != "http" {
		return nil
	}

	if ip := net.ParseIP(u.Hostname()); u.Hostname() == "localhost" || ip != nil && ip.IsLoopback() {
		return nil
	}
	return []string{"KAFKA_SASL_OAUTH_TOKEN_URL is not https: the client secret goes over the network in clear text"}
}

func (c OAuthConfig) mechanism(log *slog.Logger) sasl.Mechanism {
	token := NewSecretFile(c.Token, "KAFKA_SASL_OAUTH_TOKEN", log)
	endpoint := &tokenEndpoint{cfg: c, secret: NewSecretFile(c.ClientSecret, "KAFKA_SASL_OAUTH_CLIENT_SECRET", log), log: log}
	return oauth.Oauth(func(ctx context.Context) (oauth.Auth, error) {
		auth := oauth.Auth{Extensions: c.Extensions}
		if c.TokenURL == "" {
			auth.Token = token.Read()
			return auth, nil
		}
		var err error
		auth.Token, err = endpoint.token(ctx)
		return auth, err
	})
}

// tokenEndpoint fetches and caches tokens for all connections, one request at a time.
type tokenEndpoint struct {
	cfg    OAuthConfig
	secret *SecretFile
	log    *slog.Logger

	mu struct {
		sync.Mutex
		client *clientcredentials.Config // reused: it learns whether the endpoint wants Basic auth
		last   *oauth2.Token
		renew  time.Time // when to request a new token
	}
}

const tokenTimeout = 10 * time.Second

// token returns the cached token, and renews it after half its lifetime. A nearly expired token
// would force an immediate reauthentication, which brokers reject with ILLEGAL_SASL_STATE.
func (e *tokenEndpoint) token(ctx context.Context) (string, error) {
	e.mu.Lock()
	defer e.mu.Unlock()

	now := time.Now()
	if e.mu.last != nil && now.Before(e.mu.renew) {
		return e.mu.last.AccessToken, nil
	}

	token, err := e.fetchLocked(ctx)
	if err != nil {
		if e.mu.last != nil && now.Before(e.mu.last.Expiry) {
			e.log.Warn("cannot renew the token: the last one is used until it expires", "expires", e.mu.last.Expiry, "error", err)
			return e.mu.last.AccessToken, nil
		}
		return "", err
	}

	e.mu.last = nil
	e.mu.renew = time.Time{}
	if !token.Expiry.IsZero() { // a token without an expiry cannot be cached
		e.mu.last = token
		e.mu.renew = now.Add(token.Expiry.Sub(now) / 2)
	}

	return token.AccessToken, nil
}

func (e *tokenEndpoint) fetchLocked(ctx context.Context) (*oauth2.Token, error) {
	if secret := e.secret.Read(); e.mu.client == nil || e.mu.client.ClientSecret != secret {
		e.mu.client = &clientcredentials.Config{
			ClientID: e.cfg.ClientID, ClientSecret: secret, TokenURL: e.cfg.TokenURL, Scopes: strings.Fields(e.cfg.Scope),
		}
		if e.cfg.Audience != "" {
			e.mu.client.EndpointParams = url.Values{"audience": {e.cfg.Audience}}
		}
	}

	token, err := e.mu.client.Token(context.WithValue(ctx, oauth2.HTTPClient, &http.Client{
		Timeout: tokenTimeout,
		// Token requests are too rare to benefit from keep-alive.
		Transport: &http.Transport{Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true},
		// A redirect could send the client secret to another host.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}))
	if err == nil {
		return token, nil
	}

	response, responded := errors.AsType[*oauth2.RetrieveError](err)
	if !responded || response.Response == nil {
		return nil, &tokenError{err: fmt.Errorf("request a token from %s: %w", e.cfg.TokenURL, err),
			hint: "check KAFKA_SASL_OAUTH_TOKEN_URL and that it can be reached"}
	}

	// Omit the response body, which may echo the secret. Only a standard error code is kept.
	status := response.Response.StatusCode
	return nil, &tokenError{
		err:    fmt.Errorf("request a token from %s: %s %s", e.cfg.TokenURL, response.Response.Status, errorCode(response.ErrorCode)),
		denied: status >= 300 && status < 500 && status != http.StatusRequestTimeout && status != http.StatusTooManyRequests,
		hint:   "check KAFKA_SASL_OAUTH_TOKEN_URL, KAFKA_SASL_OAUTH_CLIENT_ID, KAFKA_SASL_OAUTH_CLIENT_SECRET and KAFKA_SASL_OAUTH_SCOPE",
	}
}

// errorCodes are those of RFC 6749, section 5.2.
var errorCodes = []string{"invalid_request", "invalid_client", "invalid_grant", "unauthorized_client", "unsupported_grant_type", "invalid_scope"}

func errorCode(code string) string {
	if slices.Contains(errorCodes, code) {
		return "(" + code + ")"
	}
	return "(no standard OAuth error code)"
}

// tokenError means that credentials could not be obtained.
type tokenError struct {
	err    error
	denied bool // the provider denied the request, as opposed to being unavailable
	hint   string
}

func (e *tokenError) Error() string { return e.err.Error() }
func (e *tokenError) Unwrap() error { return e.err }
