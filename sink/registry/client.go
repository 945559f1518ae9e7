// Package registry finds and compiles the schemas of a Confluent-compatible schema registry.
// Users may not rely on this package.
package registry

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/sr"

	"walrelay/sink/auth"
)

// Timeout bounds one request. Other topic lookups wait for it.
const Timeout = 5 * time.Second

// ErrNoSchema means that the registry responded, but has no usable schema for a topic.
var ErrNoSchema = errors.New("no usable schema")

var (
	errNotRegistered = errors.New("not registered")
	errForbidden     = errors.New("HTTP 403 Forbidden")
)

// A Registry reads schemas from a Confluent-compatible schema registry. It is not safe for
// concurrent use.
type Client struct {
	cfg       Config
	versions  versions
	endpoints []registryEndpoint
	current   int // the endpoint that responded last

	// For DeniesOnlySome.
	readable string // the last subject that was read
	probedAt time.Time
	probeErr error
}

type registryEndpoint struct {
	host   string
	client *sr.Client
}

// New returns a client of the registry at cfg.URL. It does not connect.
func New(cfg Config, log *slog.Logger) (*Client, error) {
	addresses, err := cfg.addresses()
	if err != nil {
		return nil, err
	}

	certificates, err := auth.NewCertificates(cfg.tls(), log)
	if err != nil {
		return nil, err
	}

	headers, err := cfg.headers()
	if err != nil {
		return nil, err
	}

	token := auth.NewSecretFile(cfg.Token, "ROUTER_SCHEMA_REGISTRY_TOKEN", log)
	r := &Client{cfg: cfg}
	r.versions, err = parseVersions(cfg.Version)
	if err != nil {
		return nil, err
	}

	for _, u := range addresses {
		user := u.User
		u.User = nil
		authorize := func(req *http.Request) error {
			maps.Copy(req.Header, headers)
			if password, ok := user.Password(); ok {
				req.SetBasicAuth(user.Username(), password)
			} else if cfg.Token.IsSet() {
				req.Header.Set("Authorization", "Bearer "+token.Read())
			}
			return nil
		}

		client, err := sr.NewClient(sr.URLs(strings.TrimSuffix(u.String(), "/")), sr.UserAgent("walrelay"), sr.PreReq(authorize),
			sr.HTTPClient(&http.Client{Timeout: Timeout, Transport: registryTransport{certificates}}))
		if err != nil {
			return nil, fmt.Errorf("create the schema registry client: %w", err)
		}
		r.endpoints = append(r.endpoints, registryEndpoint{u.Host, client})
	}

	return r, nil
}

// registryTransport opens a connection for each request, with the current certificate files.
type registryTransport struct{ certificates *auth.Certificates }

func (t registryTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	transport := &http.Transport{Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true, TLSClientConfig: t.certificates.Current()}
	return transport.RoundTrip(req)
}

// SchemaType loads the schema for a topic and record name as the producer does, and returns JSON,
// AVRO or PROTOBUF. If the error wraps ErrNoSchema, the producer would reject such records. After
// any other error they would wait.
func (c *Client) SchemaType(ctx context.Context, topic, record string) (string, error) {
	s, err := c.Lookup(ctx, topic, record, nil)
	if err != nil {
		return "", err
	}
	if s.Reason != nil {
		return "", s.Reason
	}
	return s.Type.String(), nil
}

// fetch returns a version of a subject, which may be latestVersion. The result's Subject includes
// the context, which the registry may have chosen: it searches all for a subject that has none.
func (c *Client) fetch(ctx context.Context, subject string, version int) (sr.SubjectSchema, error) {
	found, err := c.request("subject "+subject, func(client *sr.Client) (sr.SubjectSchema, error) {
		return client.SchemaByVersion(ctx, subject, version)
	})
	if err == nil {
		c.readable = subject
	}

	found.Subject = inContextOf(subject, found.Subject)
	return found, err
}

// DeniesOnlySome reports whether err denies a subject while the registry still serves another. Revoked credentials can
// give the same status for all. The result is false if no subject has been read yet.
func (c *Client) DeniesOnlySome(ctx context.Context, err error) bool {
	const probeInterval = 4 * time.Second
	if !errors.Is(err, errForbidden) || c.readable == "" {
		return false
	}
	if time.Since(c.probedAt) >= probeInterval {
		_, c.probeErr = c.fetch(ctx, c.readable, latestVersion)
		c.probedAt = time.Now()
	}
	return c.probeErr == nil
}

// fetchReference returns a schema that the subject parent refers to. As in Confluent's own clients,
// it is in the parent's context by default, and may have been soft-deleted.
func (c *Client) fetchReference(ctx context.Context, parent string, ref sr.SchemaReference) (sr.SubjectSchema, error) {
	if ref.Version != latestVersion {
		ctx = sr.WithParams(ctx, sr.ShowDeleted)
	}
	return c.fetch(ctx, inContextOf(parent, ref.Subject), ref.Version)
}

// request tries each endpoint in turn. what names the schema in errors.
func (c *Client) request(what string, get func(*sr.Client) (sr.SubjectSchema, error)) (sr.SubjectSchema, error) {
	var errs []error
	for range c.endpoints {
		e := c.endpoints[c.current]
		found, err := get(e.client)
		switch {
		case notRegistered(err):
			return found, errNotRegistered
		case err == nil && found.Schema.Schema != "":
			return found, nil
		case err == nil:
			err = errors.New("the response contains no schema")
		}

		errs = append(errs, fmt.Errorf("read %s from the schema registry at %s: %w", what, e.host, withRegistryHint(err)))
		c.current = (c.current + 1) % len(c.endpoints)
	}
	return sr.SubjectSchema{}, errors.Join(errs...)
}

// notRegistered recognizes the registry's own "not found". A proxy's 404 lacks these error codes.
func notRegistered(err error) bool {
	const (
		subjectNotFound = 40401
		versionNotFound = 40402
		schemaNotFound  = 40403
	)

	response, ok := errors.AsType[*sr.ResponseError](err)
	return ok && response.StatusCode == http.StatusNotFound &&
		(response.ErrorCode == subjectNotFound || response.ErrorCode == versionNotFound || response.ErrorCode == schemaNotFound)
}

// IsDown reports whether no endpoint responded, so that other subjects would fail too.
func IsDown(err error) bool {
	var joined interface{ Unwrap() []error }
	if !errors.As(err, &joined) {
		return false
	}

	for _, err := range joined.Unwrap() {
		if _, transport := errors.AsType[*url.Error](err); !transport {
			return false
		}
	}
	return true
}

// withRegistryHint adds the likely fix. It omits the response body, which may echo credentials.
func withRegistryHint(err error) error {
	hint := "check that the registry is running, and the address and path in ROUTER_SCHEMA_REGISTRY_URL"
	if response, ok := errors.AsType[*sr.ResponseError](err); ok {
		status := response.StatusCode
		if status == http.StatusUnauthorized || status == http.StatusForbidden {
			hint = "check the credentials in ROUTER_SCHEMA_REGISTRY_URL or ROUTER_SCHEMA_REGISTRY_TOKEN, their read access to the subject, " +
				"and any ROUTER_SCHEMA_REGISTRY_HEADERS that the registry requires"
		}
		if status == http.StatusForbidden {
			return fmt.Errorf("%w: %s", errForbidden, hint)
		}
		return fmt.Errorf("HTTP %d %s: %s", status, http.StatusText(status), hint)
	}

	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		hint = "check the registry's certificate, and set ROUTER_SCHEMA_REGISTRY_CA_FILE if a private CA issued it"
	}

	return fmt.Errorf("%w: %s", err, hint)
}
