package localdev

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/url"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/caarlos0/env/v11"
	"github.com/jackc/pgx/v5"

	"walrelay/internal/localdev/child"
	"walrelay/internal/timing"
)

const (
	startLimit = 60 * time.Second // initdb, start and crash recovery, on a slow machine
	closeLimit = 10 * time.Second // an unblocked shutdown takes well under a second

	// A new server tries several ports, because another process may take one before it binds.
	firstTries = 3
	// A restart keeps the port and retries for longer: after Kill, the old backends hold the shared
	// memory until they notice the postmaster's death.
	laterTries = 100
	tryPause   = 100 * time.Millisecond
)

// Options configures a temporary server.
type Options struct {
	Binaries Binaries
	Settings map[string]string // PostgreSQL parameters that override defaultSettings
	Files    map[string][]byte // written to the data directory before the first start
	NoSync   bool              // set fsync=off
	Parent   string            // parent directory; empty for the system's temporary directory
}

// Server is a PostgreSQL on 127.0.0.1 and a Unix socket, with superuser postgres and no password.
// It runs until Close or, on Linux, until this process dies. It is safe for concurrent use.
type Server struct {
	binaries Binaries
	as       *child.Account
	dir      *Folder // holds the data and the log
	socket   *Folder // same as dir, unless that path is too long for a socket

	mu struct {
		sync.Mutex
		settings map[string]string
		port     int
		started  bool           // the server has started once, so the port is fixed
		process  *child.Process // the last postmaster; nil before the first start
	}
}

// Mode is a PostgreSQL shutdown mode.
type Mode syscall.Signal

const (
	Smart     = Mode(syscall.SIGTERM) // waits for clients to disconnect
	Fast      = Mode(syscall.SIGINT)  // disconnects clients but waits for replication clients to confirm
	Immediate = Mode(syscall.SIGQUIT) // like a crash: the next start recovers
)

func (m Mode) String() string {
	switch m {
	case Smart:
		return "smart"
	case Fast:
		return "fast"
	default:
		return "immediate"
	}
}

// NewFromEnv starts a server with the binaries that the environment selects, and downloads them if necessary.
func NewFromEnv(ctx context.Context, progress func(Progress)) (*Server, error) {
	cfg, err := env.ParseAs[Config]()
	if err != nil {
		return nil, err
	}

	binaries, err := Ensure(ctx, cfg, 0, progress)
	if err != nil {
		return nil, err
	}
	return New(ctx, Options{Binaries: binaries})
}

// New runs initdb, starts a server and waits up to a minute for it to accept connections. If this
// process is root, the server runs as nobody.
func New(ctx context.Context, opts Options) (*Server, error) {
	as, err := child.Unprivileged()
	if err != nil {
		return nil, err
	}
	s := &Server{binaries: opts.Binaries, as: as}
	s.mu.settings = map[string]string{}
	if opts.NoSync {
		s.mu.settings["fsync"] = "off"
	}
	maps.Copy(s.mu.settings, opts.Settings)

	ctx, cancel := context.WithTimeout(ctx, startLimit)
	defer cancel()
	if err := s.firstStart(ctx, opts); err != nil {
		return nil, errors.Join(fmt.Errorf("start %s: %w", opts.Binaries, err), s.Close())
	}
	return s, nil
}

func (s *Server) firstStart(ctx context.Context, opts Options) error {
	if err := s.initialise(ctx, opts.Parent, opts.Files); err != nil {
		return err
	}
	return s.Start(ctx)
}

// defaultSettings enable logical replication, with capacity for parallel tests.
func defaultSettings() map[string]string {
	return map[string]string{
		"listen_addresses":          "127.0.0.1",
		"wal_level":                 "logical",
		"max_slot_wal_keep_size":    "20GB", // the relay warns if there is no limit
		"max_replication_slots":     "20",
		"max_wal_senders":           "20",
		"max_prepared_transactions": "10",
		"shared_buffers":            "128MB",
		"log_line_prefix":           "%m [%p] %q%u@%d ",
	}
}

// Configure sets settings for the next start.
func (s *Server) Configure(settings map[string]string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.Copy(s.mu.settings, settings)
}

// Start restarts a stopped server with the same data and port. It waits up to a minute, including
// crash recovery, for the server to accept connections.
func (s *Server) Start(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.runningLocked() {
		return fmt.Errorf("PostgreSQL is already running as pid %d", s.mu.process.Pid())
	}

	ctx, cancel := context.WithTimeout(ctx, startLimit)
	defer cancel()

	tries := firstTries
	if s.mu.started {
		tries = laterTries
	}

	for try := 1; ; try++ {
		exited, err := s.startLocked(ctx)
		if !exited || try == tries {
			return err
		}

		if timing.Sleep(ctx, tryPause) != nil {
			return err
		}
	}
}

// startLocked makes one attempt. exited reports that the server exited during startup.
func (s *Server) startLocked(ctx context.Context) (exited bool, err error) {
	if !s.mu.started {
		free, err := FreePorts(1)
		if err != nil {
			return false, err
		}
		s.mu.port = free[0]
	}

	args := []string{"-D", s.data(), "-k", s.socket.Path, "-p", strconv.Itoa(s.mu.port)}
	for name, value := range s.mu.settings {
		args = append(args, "-c", name+"="+value)
	}

	process, err := s.spawn(exec.Command(filepath.Join(s.binaries.Dir, "postgres"), args...), syscall.SIGQUIT)
	if err != nil {
		return false, err
	}

	s.mu.process = process
	for {
		err := s.ping(ctx)
		if err == nil {
			s.mu.started = true
			return false, nil
		}

		select {
		case <-process.Done():
			return true, fmt.Errorf("PostgreSQL exited during startup: %v\n%s", process.Err(), s.logTail())
		case <-ctx.Done():
			return false, errors.Join(fmt.Errorf("PostgreSQL is not accepting connections: %w\n%s", err, s.logTail()), process.Kill())
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// ping connects over the Unix socket, because another process might be listening on the port.
func (s *Server) ping(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()

	conn, err := pgx.Connect(ctx, s.socketURL("postgres", s.mu.port))
	if err != nil {
		return err
	}
	return errors.Join(conn.Ping(ctx), conn.Close(ctx))
}

// Stop shuts the server down and waits until ctx is done, at most a minute. It does nothing if the
// server is not running.
func (s *Server) Stop(ctx context.Context, mode Mode) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if !s.runningLocked() {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, startLimit)
	defer cancel()

	begin := time.Now()
	if err := s.mu.process.Signal(syscall.Signal(mode)); err != nil {
		return err
	}
	if err := s.mu.process.Wait(ctx); err != nil {
		return fmt.Errorf("PostgreSQL (pid %d) is still running %s after a %s shutdown request; a client or walsender may be blocking it: %w\n%s",
			s.mu.process.Pid(), time.Since(begin).Round(time.Millisecond), mode, err, s.logTail())
	}

	return nil
}

// Kill sends SIGKILL to the postmaster. Its backends exit when they notice.
func (s *Server) Kill() error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.mu.process == nil {
		return nil
	}
	return s.mu.process.Kill()
}

// Close stops the server immediately and removes its directory. It is idempotent.
func (s *Server) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), closeLimit)
	defer cancel()

	var errs []error
	if err := s.Stop(ctx, Immediate); err != nil {
		errs = append(errs, err, s.Kill())
	}
	return errors.Join(append(errs, s.cleanUp())...)
}

func (s *Server) runningLocked() bool { return s.mu.process != nil && s.mu.process.Running() }

// Running reports whether the postmaster is running.
func (s *Server) Running() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.runningLocked()
}

// Pid returns the postmaster's process id.
func (s *Server) Pid() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.process.Pid()
}

// Port is the TCP port on 127.0.0.1. It survives restarts.
func (s *Server) Port() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.port
}

// Binaries returns the server's installation.
func (s *Server) Binaries() Binaries { return s.binaries }

// URL returns a DATABASE_URL that uses TCP.
func (s *Server) URL(database string) string {
	u := url.URL{
		Scheme: "postgres", User: url.User("postgres"), Path: "/" + database, RawQuery: "sslmode=disable",
		Host: net.JoinHostPort("127.0.0.1", strconv.Itoa(s.Port())),
	}
	return u.String()
}

// SocketURL returns a DATABASE_URL that uses the Unix socket.
func (s *Server) SocketURL(database string) string { return s.socketURL(database, s.Port()) }

func (s *Server) socketURL(database string, port int) string {
	query := url.Values{"host": {s.socket.Path}, "port": {strconv.Itoa(port)}}
	u := url.URL{Scheme: "postgres", User: url.User("postgres"), Path: "/" + database, RawQuery: query.Encode()}
	return u.String()
}
