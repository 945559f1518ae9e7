package harness

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"

	"walrelay/internal/localdev"
)

// Endpoint is the address of a running PostgreSQL server, passed to tests in EnvPostgres.
type Endpoint struct {
	Major       int
	TCP, Socket string // URLs of database postgres
}

// EndpointOf returns the address of a running server.
func EndpointOf(s *localdev.Server) Endpoint {
	return Endpoint{Major: s.Binaries().Major, TCP: s.URL("postgres"), Socket: s.SocketURL("postgres")}
}

// Endpoints is encoded in EnvPostgres as one "major TCP-URL socket-URL" line per server.
type Endpoints []Endpoint

func (e Endpoints) String() string {
	var b strings.Builder
	for _, one := range e {
		fmt.Fprintf(&b, "%d %s %s\n", one.Major, one.TCP, one.Socket)
	}
	return b.String()
}

func parseEndpoints(text string) (Endpoints, error) {
	var all Endpoints
	for line := range strings.Lines(text) {
		fields := strings.Fields(line)
		if len(fields) != 3 {
			return nil, fmt.Errorf("%s: %q is not a major and two URLs", EnvPostgres, line)
		}
		major, err := strconv.Atoi(fields[0])
		if err != nil {
			return nil, fmt.Errorf("%s: read the major: %w", EnvPostgres, err)
		}
		all = append(all, Endpoint{major, fields[1], fields[2]})
	}
	return all, nil
}

func endpoints() Endpoints {
	all, err := parseEndpoints(os.Getenv(EnvPostgres))
	if err != nil {
		panic("harness: " + err.Error()) // a bug: only harness/cmd/up sets the variable
	}
	return all
}

// inheritedServer returns the server in EnvPostgres with that major version (0 for the default), or
// nil.
func inheritedServer(t testing.TB, major int) *Server {
	t.Helper()
	if requested, err := requestedMajors(); err == nil && major == 0 && len(requested) > 0 {
		major = requested[0]
	}

	for _, e := range endpoints() {
		if major == 0 || e.Major == major {
			return &Server{Major: e.Major, tcp: e.TCP, socket: e.Socket}
		}
	}
	return nil
}
