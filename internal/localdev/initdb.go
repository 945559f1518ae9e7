package localdev

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"walrelay/internal/localdev/child"
)

// longestSocket is the longest portable Unix socket path (macOS 103, Linux 107).
const longestSocket = 103

// initialise creates the server's directories and runs initdb.
func (s *Server) initialise(ctx context.Context, parent string, files map[string][]byte) (err error) {
	if parent == "" {
		parent = temporary(s.as)
	}

	s.dir, err = s.makeFolder(parent)
	if err != nil {
		return err
	}

	s.socket = s.dir
	if len(filepath.Join(s.dir.Path, ".s.PGSQL.65535")) > longestSocket {
		s.socket, err = s.makeFolder("/tmp")
		if err != nil {
			return err
		}
	}

	// A temporary server need not survive a machine crash, so initdb skips fsync.
	args := []string{"--pgdata=" + s.data(), "--username=postgres", "--auth=trust", "--encoding=UTF8", "--locale=C", "--no-sync"}
	if s.binaries.Major >= oldestMajor {
		args = append(args, "--no-instructions")
	}

	initdb := exec.Command(filepath.Join(s.binaries.Dir, "initdb"), args...)
	p, err := s.spawn(initdb, syscall.SIGKILL)
	if err != nil {
		return err
	}

	if err := p.Wait(ctx); err != nil {
		return errors.Join(fmt.Errorf("wait for initdb: %w", err), p.Kill())
	}
	if err := p.Err(); err != nil {
		return fmt.Errorf("initdb: %w\n%s", err, s.logTail())
	}

	for name, content := range files {
		path := filepath.Join(s.data(), name)
		if err := errors.Join(os.WriteFile(path, content, 0o600), s.as.Own(path)); err != nil {
			return err
		}
	}

	return s.configure()
}

// configure writes the defaults to postgresql.conf. Unlike command-line settings, those can be
// overridden by ALTER SYSTEM.
func (s *Server) configure() error {
	file, err := os.OpenFile(filepath.Join(s.data(), "postgresql.conf"), os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		return err
	}

	for name, value := range defaultSettings() {
		_, werr := fmt.Fprintf(file, "%s = '%s'\n", name, value)
		err = errors.Join(err, werr)
	}
	return errors.Join(err, file.Close())
}

func (s *Server) makeFolder(parent string) (*Folder, error) {
	f, err := NewFolder(parent, "pg")
	if err != nil {
		return nil, err
	}
	return f, s.as.Own(f.Path)
}

// temporary returns a temporary directory that the account can access, which root's TMPDIR may not
// be.
func temporary(as *child.Account) string {
	dir := os.TempDir()
	if as == nil {
		return dir
	}

	for p := dir; ; p = filepath.Dir(p) {
		if info, err := os.Stat(p); err != nil || info.Mode()&0o001 == 0 {
			return "/tmp"
		}
		if p == filepath.Dir(p) {
			return dir
		}
	}
}

// spawn runs cmd as the server's account and appends its output to the log.
func (s *Server) spawn(cmd *exec.Cmd, orphaned syscall.Signal) (*child.Process, error) {
	log, err := os.OpenFile(s.LogPath(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, fmt.Errorf("open the log: %w", err)
	}
	defer log.Close() // the child has its own copy

	cmd.Stdout = log
	cmd.Stderr = log
	cmd.Dir = s.dir.Path

	// Ignore the user's PG* variables, and force English messages.
	cmd.Env = append(slices.DeleteFunc(os.Environ(), func(kv string) bool {
		return strings.HasPrefix(kv, "PG") || strings.HasPrefix(kv, "LC_") || strings.HasPrefix(kv, "LANG")
	}), "LC_ALL=C", "HOME="+s.dir.Path)
	return child.Start(cmd, s.as, orphaned)
}

func (s *Server) data() string { return filepath.Join(s.dir.Path, "data") }

// Dir returns the directory with the server's data and log.
func (s *Server) Dir() string { return s.dir.Path }

// LogPath returns the path of the server log, which persists across restarts.
func (s *Server) LogPath() string { return filepath.Join(s.dir.Path, "postgres.log") }

// logTail returns the end of the log, for error messages.
func (s *Server) logTail() string {
	const tailBytes = 2048 // bytes: about twenty lines
	f, err := os.Open(s.LogPath())
	if err != nil {
		return ""
	}
	defer f.Close()

	_, _ = f.Seek(-tailBytes, io.SeekEnd) // fails for a shorter log, which is then read from its start
	tail, _ := io.ReadAll(io.LimitReader(f, tailBytes))
	return string(tail)
}

// cleanUp removes the server's directories.
func (s *Server) cleanUp() error {
	var errs []error
	for _, f := range []*Folder{s.socket, s.dir} {
		if f != nil {
			errs = append(errs, f.Remove())
		}
	}
	return errors.Join(errs...)
}
