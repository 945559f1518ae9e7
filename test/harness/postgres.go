package harness

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"walrelay/internal/localdev"
)

// Server is a PostgreSQL for tests: this test's own (Fresh), this binary's, or one that
// harness/cmd/up started for all packages.
type Server struct {
	Major       int
	tcp, socket string           // URLs of database postgres
	own         *localdev.Server // nil when another process owns it
}

// Option configures Postgres, Fresh and EachVersion.
type Option func(*serverOptions)

type serverOptions struct {
	major    int    // 0: the first of PG_VERSIONS, else the preferred one of this machine
	release  string // overrides major
	settings map[string]string
	noSync   bool
}

// Major pins the PostgreSQL major version. If this run does not use that version (see Majors), the
// test runs only in make test-versions.
func Major(major int) Option { return func(c *serverOptions) { c.major = major } }

// Release pins an exact release, such as "15.7", which is downloaded. Assign such a test to a suite with Only.
func Release(version string) Option { return func(c *serverOptions) { c.release = version } }

// Setting sets a server parameter. Tests with identical settings share a server.
func Setting(name, value string) Option {
	return func(c *serverOptions) { c.settings[name] = value }
}

// NoSync sets fsync=off on a Fresh server, for tests that do not depend on durability.
func NoSync() Option { return func(c *serverOptions) { c.noSync = true } }

func applyOptions(opts []Option) *serverOptions {
	c := &serverOptions{settings: map[string]string{}}
	for _, o := range opts {
		o(c)
	}
	return c
}

// Settings returns the parameters of a shared server.
func Settings() map[string]string {
	return map[string]string{"max_connections": "300", "max_replication_slots": "100", "max_wal_senders": "100"}
}

// StartShared starts a server for the tests of other processes, which find it in EnvPostgres. If that
// version is unavailable, it adds an entry to the NOT RUN list and returns nil. progress may be nil.
func StartShared(ctx context.Context, major int, progress func(localdev.Progress)) (*localdev.Server, error) {
	binaries, err := findBinaries(ctx, major, progress)
	if err != nil {
		Note(fmt.Sprintf("tests on PostgreSQL %d", major), err.Error())
		return nil, ctx.Err()
	}
	return StartPostgres(ctx, localdev.Options{Binaries: binaries, Settings: Settings(), NoSync: true, Parent: dataParent()})
}

// Postgres returns a shared server that runs with fsync=off. Use Fresh to restart the server or to
// keep a transaction open, which blocks slot creation in all databases.
func Postgres(t testing.TB, opts ...Option) *Server {
	t.Helper()
	ctx := setUp(t)
	c := applyOptions(opts)
	if len(c.settings) == 0 && c.release == "" {
		if s := inheritedServer(t, c.major); s != nil {
			return s
		}
	}

	binaries := c.binaries(t, ctx)
	key := fmt.Sprint(binaries, c.settings) // fmt sorts a map's keys
	shared.Lock()
	defer shared.Unlock()

	server := shared.postgres[key]
	if server == nil {
		settings := Settings()
		for name, value := range c.settings {
			settings[name] = value
		}

		var err error
		server, err = StartPostgres(context.WithoutCancel(ctx), localdev.Options{Binaries: binaries, Settings: settings, NoSync: true, Parent: dataParent()})
		if err != nil {
			t.Fatal(err)
		}
		shared.postgres[key] = server
	}
	return &Server{Major: binaries.Major, tcp: server.URL("postgres"), socket: server.SocketURL("postgres"), own: server}
}

// Fresh starts a private server that stops when the test ends.
func Fresh(t testing.TB, opts ...Option) *Server {
	t.Helper()
	ctx := setUp(t)
	c := applyOptions(opts)
	binaries := c.binaries(t, ctx)
	server, err := StartPostgres(ctx, localdev.Options{Binaries: binaries, Settings: c.settings, NoSync: c.noSync, Parent: dataParent()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("log of %s kept: %s", binaries, KeepLog(server.LogPath(), t.Name()+"-postgres"))
		}
		if err := server.Close(); err != nil {
			t.Error(err)
		}
	})
	return &Server{Major: binaries.Major, tcp: server.URL("postgres"), socket: server.SocketURL("postgres"), own: server}
}

// External returns a server that the test manages itself. url may list several hosts.
func External(url string) *Server { return &Server{tcp: url} }

// Control returns the handle that starts, stops and kills the server. Use it only with Fresh.
func (s *Server) Control() Control {
	if s.own == nil {
		panic("harness: this server belongs to other tests too: use harness.Fresh")
	}
	return Control{s.own}
}

// Control starts, stops and kills a server.
type Control struct{ *localdev.Server }

// Restart is Stop, then Start.
func (c Control) Restart(ctx context.Context, mode localdev.Mode) error {
	if err := c.Stop(ctx, mode); err != nil {
		return err
	}
	return c.Start(ctx)
}

// URL connects to a database over TCP.
func (s *Server) URL(database string) string { return withDatabase(s.tcp, database) }

// SocketURL connects to a database over the unix socket.
func (s *Server) SocketURL(database string) string { return withDatabase(s.socket, database) }

func withDatabase(base, database string) string {
	u, err := url.Parse(base)
	if err != nil {
		panic("harness: " + err.Error()) // a bug: package localdev generated the URL
	}
	u.Path = "/" + database
	return u.String()
}

// EachVersion marks a test as version-sensitive and runs it once for each of Majors.
func EachVersion(t *testing.T, test func(t *testing.T, server *Server), opts ...Option) {
	t.Helper()
	ctx := setUp(t)
	majors, err := Majors(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if len(majors) == 0 {
		Skip(t, t.Name(), "no PostgreSQL is installed")
	}

	for _, major := range majors {
		t.Run(fmt.Sprintf("postgres-%d", major), func(t *testing.T) {
			test(t, Postgres(t, append(slices.Clone(opts), Major(major))...))
		})
	}
}

// Majors returns the PostgreSQL majors of this run: those in PG_VERSIONS, or else the preferred
// one on this machine.
func Majors(ctx context.Context) ([]int, error) {
	if _, err := requestedReleases(); err != nil { // later, a mistake would only skip the tests
		return nil, err
	}

	requested, err := requestedMajors()
	if err != nil {
		return requested, err
	}
	if requested != nil {
		return requested, nil
	}
	if running := endpoints(); len(running) > 0 {
		return []int{running[0].Major}, nil
	}
	if available := localdev.Available(ctx, localConfig()); len(available) > 0 {
		return []int{available[0].Major}, nil
	}
	if mayFetch() {
		return []int{slices.Max(released())}, nil
	}
	return nil, nil
}

func released() []int {
	var majors []int
	for _, r := range localdev.Releases() {
		majors = append(majors, r.Major)
	}
	slices.Sort(majors)
	return majors
}

// requestedMajors reads PG_VERSIONS; nil when it is not set.
func requestedMajors() ([]int, error) {
	text := strings.TrimSpace(os.Getenv(EnvVersions))
	if text == "" {
		return nil, nil
	}
	if text == "all" {
		return released(), nil
	}

	var majors []int
	for word := range strings.SplitSeq(text, ",") {
		major, err := strconv.Atoi(strings.TrimSpace(word))
		if err != nil {
			return nil, fmt.Errorf("%s=%s: write majors with commas between, as 15,17, or all", EnvVersions, text)
		}
		majors = append(majors, major)
	}
	return majors, nil
}

// binaries locates the PostgreSQL binaries, or skips the test if they are unavailable.
func (o *serverOptions) binaries(t testing.TB, ctx context.Context) localdev.Binaries {
	t.Helper()
	if o.release == "" {
		return binariesFor(t, ctx, o.major)
	}

	release, err := parseRelease(o.release)
	if err != nil {
		t.Fatal(err)
	}

	binaries, err := findRelease(ctx, release, nil)
	if err != nil {
		Skip(t, t.Name()+" on "+release.String(), err.Error())
	}
	return binaries
}

// binariesFor is binaries for a major version.
func binariesFor(t testing.TB, ctx context.Context, major int) localdev.Binaries {
	t.Helper()
	majors, err := Majors(ctx)
	switch {
	case err != nil:
		t.Fatal(err)
	case major == 0 && len(majors) > 0:
		major = majors[0]
	case major != 0 && !slices.Contains(majors, major):
		Only(t, Versions)
	}

	binaries, err := findBinaries(ctx, major, nil)
	if err != nil {
		what := "PostgreSQL"
		if major != 0 {
			what = fmt.Sprintf("PostgreSQL %d", major)
		}
		Skip(t, t.Name()+" on "+what, err.Error())
	}
	return binaries
}

// tooOld is an unsupported release, for testing the version check. localdev.Releases omits it.
var tooOld = localdev.Release{Major: 13, Minor: 23, Artifact: "13.23.0"}

// findBinaries locates the PostgreSQL binaries, and downloads them if that is allowed.
func findBinaries(ctx context.Context, major int, progress func(localdev.Progress)) (localdev.Binaries, error) {
	releases, err := requestedReleases()
	if err != nil {
		return localdev.Binaries{}, err
	}
	if release, exact := releases[major]; exact {
		return findRelease(ctx, release, progress)
	}
	if major == tooOld.Major {
		return findRelease(ctx, tooOld, progress)
	}

	binaries, err := localdev.Find(ctx, localConfig(), major)
	if errors.Is(err, localdev.ErrNotFound) && mayFetch() {
		return localdev.Ensure(ctx, localConfig(), major, progress)
	}
	return binaries, err
}

// findRelease is findBinaries for an exact release.
func findRelease(ctx context.Context, release localdev.Release, progress func(localdev.Progress)) (localdev.Binaries, error) {
	if mayFetch() {
		return localdev.EnsureRelease(ctx, localConfig(), release, progress)
	}
	return localdev.FindRelease(ctx, localConfig(), release)
}

// requestedReleases reads PG_RELEASES, and returns its releases by major version.
func requestedReleases() (map[int]localdev.Release, error) {
	releases := map[int]localdev.Release{}
	for _, version := range strings.Fields(strings.ReplaceAll(os.Getenv(EnvReleases), ",", " ")) {
		release, err := parseRelease(version)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", EnvReleases, err)
		}
		releases[release.Major] = release
	}
	return releases, nil
}

// parseRelease returns the release with a version such as "15.7". It need not be one of localdev.Releases.
func parseRelease(version string) (localdev.Release, error) {
	r := localdev.Release{Artifact: version + ".0"}
	_, err := fmt.Sscanf(version, "%d.%d", &r.Major, &r.Minor)
	if err != nil || version != fmt.Sprintf("%d.%d", r.Major, r.Minor) {
		return localdev.Release{}, fmt.Errorf("%q is not a release of PostgreSQL, such as 15.7", version)
	}
	return r, nil
}
