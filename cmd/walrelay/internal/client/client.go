// Package client queries the relay on HTTP_ADDR, and verifies that it serves the outbox of the environment.
package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/config"
	"walrelay/runner/status"
)

// Client queries the relay on one address.
type Client struct {
	Addr string // HTTP_ADDR, which may be "off"
}

// healthTimeout is shorter than the timeout of the Dockerfile's health check.
const healthTimeout = 2 * time.Second

// maxStatusBytes allows for the overview of 5,000 tables with a long error each.
const maxStatusBytes = 64 << 20

// Load returns the client for HTTP_ADDR. Errors in other settings do not affect it.
func Load() (Client, error) {
	environ := slices.DeleteFunc(os.Environ(), func(entry string) bool { return !strings.HasPrefix(entry, "HTTP_ADDR=") })
	cfg, _, err := config.Load(environ, "DATABASE_URL", "KAFKA_BROKERS")
	return Client{Addr: cfg.HTTP.Addr}, err
}

// get requests an endpoint for the selected pipeline. The caller closes the body.
func (c Client) get(ctx context.Context, path string, query url.Values) (*http.Response, error) {
	if name := cli.SelectedPipeline(ctx); name != "" {
		query.Set("pipeline", name)
	}

	address := strings.TrimSuffix("http://"+reachableAddr(c.Addr)+path+"?"+query.Encode(), "?")
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return nil, err
	}

	// Unlike the default transport, this one ignores HTTP_PROXY.
	return (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Do(req)
}

// reachableAddr replaces a wildcard listen address with the loopback address.
func reachableAddr(addr string) string {
	host, port, err := net.SplitHostPort(addr)
	if ip := net.ParseIP(host); err == nil && (host == "" || ip != nil && ip.IsUnspecified()) {
		return net.JoinHostPort("127.0.0.1", port)
	}
	return addr
}

// IsRelay reports whether the process that listens on the address is a relay, even an unhealthy one.
func (c Client) IsRelay(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, healthTimeout)
	defer cancel()

	res, err := c.get(ctx, "/metrics", url.Values{})
	if err != nil {
		return false
	}
	defer res.Body.Close()

	body, err := io.ReadAll(io.LimitReader(res.Body, 4<<20))
	return err == nil && strings.Contains(string(body), "walrelay_build_info")
}

// Probe returns the response of a health endpoint, or an error unless it reports success.
func (c Client) Probe(ctx context.Context, path string) (string, error) {
	if c.Addr == config.HTTPOff {
		return "", cli.Usagef("HTTP_ADDR is off, so the relay cannot be checked")
	}

	ctx, cancel := context.WithTimeout(ctx, healthTimeout)
	defer cancel()

	res, err := c.get(ctx, path, url.Values{})
	if err != nil {
		return "", fmt.Errorf("no relay answers on %s: %w", c.Addr, err)
	}

	body, err := io.ReadAll(io.LimitReader(res.Body, 4<<10))
	if err := errors.Join(err, res.Body.Close()); err != nil {
		return "", err
	}

	if res.StatusCode != http.StatusOK {
		return "", fmt.Errorf("unhealthy: %s", strings.TrimSpace(string(body)))
	}

	return string(body), nil
}

// Status reads /status.json and verifies that the relay serves the configured outbox.
func (c Client) Status(ctx context.Context, view status.View) (s status.Report, err error) {
	if c.Addr == config.HTTPOff {
		return s, errors.New("HTTP_ADDR is off")
	}

	ctx, cancel := context.WithTimeout(ctx, healthTimeout)
	defer cancel()

	res, err := c.get(ctx, "/status.json", viewQuery(view))
	if failed, ok := errors.AsType[*url.Error](err); ok {
		err = failed.Err // the URL would only repeat the address
	}
	if err != nil {
		return s, fmt.Errorf("no relay answers on %s: %w", c.Addr, err)
	}
	defer func() { err = errors.Join(err, res.Body.Close()) }()

	selected := cli.SelectedPipeline(ctx)
	if res.StatusCode == http.StatusNotFound && selected != "" {
		return s, &WrongRelayError{addr: c.Addr, pipeline: selected}
	}
	if res.StatusCode != http.StatusOK {
		return s, fmt.Errorf("the server on %s is not a compatible relay: %s", c.Addr, res.Status)
	}

	if err := json.NewDecoder(io.LimitReader(res.Body, maxStatusBytes)).Decode(&s); err != nil {
		return s, fmt.Errorf("the server on %s is not a relay: %w", c.Addr, err)
	}

	if s.Table == "" && s.PID == 0 {
		return s, fmt.Errorf("the server on %s is not a relay: check HTTP_ADDR", c.Addr)
	}
	if s.PID == 0 { // a program that embeds package relay serves only relay.Status
		s.Classify(s.Clock())
	}
	if cli.IsTable(selected) && s.Pipeline != selected {
		return s, &WrongRelayError{addr: c.Addr, pipeline: selected}
	}

	if names := config.PipelineNames(os.Environ()); len(names) > 0 && !s.RunsAny(names) {
		return s, &WrongRelayError{addr: c.Addr, pipeline: strings.Join(names, " or ")}
	}

	if cli.IsTable(selected) {
		return s, nil // the environment describes its template
	}

	return s, targetFromEnv().verify(c.Addr, s)
}

func viewQuery(view status.View) url.Values {
	query := url.Values{}
	if view.Filter != "" {
		query.Set("filter", view.Filter)
	}
	if view.Limit > 0 {
		query.Set("limit", strconv.Itoa(view.Limit))
	}
	return query
}
