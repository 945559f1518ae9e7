// Package harness provides real PostgreSQL and Kafka servers to tests. Servers are shared if
// possible; each test gets its own databases, slots and topics.
//
// A package that uses it must declare
//
//	func TestMain(m *testing.M) { os.Exit(harness.Run(m)) }
//
// Plain go test uses only installed or cached servers. Under harness/cmd/up, which make test uses,
// missing servers are downloaded and started once for all packages. With -short, tests that need a
// server are skipped.
package harness

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"testing"

	"go.uber.org/goleak"

	"walrelay/internal/localdev"
)

// Environment variables that configure the harness. harness/cmd/up sets most of them.
const (
	EnvPostgres = "HARNESS_POSTGRES" // see Endpoints
	EnvBrokers  = "KAFKA_BROKERS"    // host:port list of a running Kafka
	EnvKafka    = "HARNESS_KAFKA"    // its description, such as "Apache Kafka 4.4.0"
	EnvFetch    = "HARNESS_FETCH"    // not empty: binaries and jars may be fetched
	EnvNotRun   = "HARNESS_NOT_RUN"  // file that Skip and Note append to
	EnvLogs     = "HARNESS_LOGS"     // folder for the logs of servers of failed tests
	EnvVersions = "PG_VERSIONS"      // majors for EachVersion: "15,17" or "all"
	EnvReleases = "PG_RELEASES"      // exact releases to use for their majors: "14.2,15.7"
	EnvSuites   = "HARNESS_SUITES"   // suites to enable (see Only): "long,examples" or "all"
	EnvStrict   = "HARNESS_STRICT"   // not empty: a missing tool or server fails the run

	EnvLatestOnly  = "HARNESS_LATEST_ONLY"  // not empty: tests with a release before the latest are skipped
	EnvArchiveOnly = "HARNESS_ARCHIVE_ONLY" // not empty: of the files of a release, only the archive is tested
)

// shared holds the servers that all tests of this binary share.
var shared struct {
	sync.Mutex
	running  bool                        // TestMain has called Run
	postgres map[string]*localdev.Server // by binaries and settings
	cluster  *Cluster
}

// Run runs the tests, stops the shared servers, and fails if goroutines have leaked.
func Run(m *testing.M, opts ...goleak.Option) int {
	shared.Lock()
	shared.running = true
	shared.postgres = map[string]*localdev.Server{}
	shared.Unlock()

	code := m.Run()
	if err := stopShared(code != 0); err != nil {
		fmt.Fprintln(os.Stderr, "harness: stop the servers:", err)
		code = max(code, 1)
	}
	if code == 0 {
		err := goleak.Find(opts...)
		for again := 0; err != nil && again < 5; again++ { // goroutines exit slowly under load
			err = goleak.Find(opts...)
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, "goroutines are left over:", err)
			code = 1
		}
	}
	return code
}

func stopShared(failed bool) error {
	shared.Lock()
	defer shared.Unlock()
	shared.running = false
	var errs []error
	for _, s := range shared.postgres {
		if failed {
			fmt.Fprintln(os.Stderr, "harness: log kept:", KeepLog(s.LogPath(), fmt.Sprintf("postgres-%d", s.Binaries().Major)))
		}
		errs = append(errs, s.Close())
	}

	if c := shared.cluster; c != nil {
		if failed && c.LogPath() != "" {
			fmt.Fprintln(os.Stderr, "harness: log kept:", KeepLog(c.LogPath(), "kafka"))
		}
		errs = append(errs, c.broker.Close())
	}
	return errors.Join(errs...)
}

// localConfig reads the locations of server binaries from the environment.
func localConfig() localdev.Config {
	return localdev.Config{Bin: os.Getenv("PG_BIN"), Repository: os.Getenv("PG_REPOSITORY"), Cache: os.Getenv("WALRELAY_CACHE")}
}

func mayFetch() bool { return os.Getenv(EnvFetch) != "" }

// setUp checks the preconditions of every test that needs a server.
func setUp(t testing.TB) context.Context {
	t.Helper()
	if testing.Short() {
		t.Skip("needs a server: not with -short")
	}
	if !shared.running {
		t.Fatal("this package's TestMain must be: func TestMain(m *testing.M) { os.Exit(harness.Run(m)) }")
	}
	return t.Context()
}
