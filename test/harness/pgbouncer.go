package harness

import (
	"fmt"
	"net"
	"os"
	program "os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	"walrelay/internal/localdev"
)

// PgBouncer starts PgBouncer in front of server (host:port, trust authentication) and returns its
// address. mode is "session" or "transaction". The test is skipped if PgBouncer is not installed.
func PgBouncer(t testing.TB, server, mode string) string {
	t.Helper()
	path, err := program.LookPath("pgbouncer")
	if err != nil {
		Skip(t, "the real PgBouncer", "it is not installed (Debian's package pgbouncer)")
	}

	host, port, err := net.SplitHostPort(server)
	if err != nil {
		t.Fatal(err)
	}

	free, err := localdev.FreePorts(1)
	if err != nil {
		t.Fatal(err)
	}

	address := net.JoinHostPort("127.0.0.1", strconv.Itoa(free[0]))
	dir, err := os.MkdirTemp("", "pgbouncer") // t.TempDir is not readable by other users
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })

	settings := filepath.Join(dir, "ini")
	text := fmt.Sprintf("[databases]\n* = host=%s port=%s user=postgres\n[pgbouncer]\nlisten_addr = 127.0.0.1\n"+
		"listen_port = %d\nunix_socket_dir =\nauth_type = any\npool_mode = %s\n",
		host, port, free[0], mode)
	if err := os.WriteFile(settings, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}

	args := []string{settings}
	if os.Getuid() == 0 { // PgBouncer refuses to run as root
		args = append([]string{"-u", "nobody"}, args...)
	}
	return startPooler(t, program.Command(path, args...), syscall.SIGTERM, address)
}

// startPooler returns address once the pooler listens on it, and sends it the signal stop when the test ends.
func startPooler(t testing.TB, pooler *program.Cmd, stop syscall.Signal, address string) string {
	t.Helper()
	if err := pooler.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = pooler.Process.Signal(stop)
		_ = pooler.Wait()
	})

	for deadline := time.Now().Add(30 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		conn, err := net.Dial("tcp", address)
		if err == nil {
			conn.Close()
			return address
		}
		if time.Now().After(deadline) {
			t.Fatalf("%s does not answer: %v", pooler.Path, err)
		}
	}
}
