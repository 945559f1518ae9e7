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

	"walrelay/internal/localdev"
)

// Pgpool starts Pgpool-II in front of server (host:port, trust authentication) and returns its address.
// The test is skipped if Pgpool-II is not installed.
func Pgpool(t testing.TB, server string) string {
	t.Helper()
	path, err := program.LookPath("pgpool")
	if err != nil {
		Skip(t, "the real Pgpool-II", "it is not installed (Debian's package pgpool2)")
	}

	host, port, err := net.SplitHostPort(server)
	if err != nil {
		t.Fatal(err)
	}

	free, err := localdev.FreePorts(1)
	if err != nil {
		t.Fatal(err)
	}

	dir, err := os.MkdirTemp("", "pgpool") // t.TempDir is too long for the path of a socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })

	text := fmt.Sprintf(`backend_clustering_mode = 'streaming_replication'
backend_hostname0 = '%s'
backend_port0 = %s
backend_weight0 = 1
sr_check_user = 'postgres'
listen_addresses = '127.0.0.1'
port = %d
pcp_listen_addresses = ''
pool_passwd = ''
pid_file_name = '%s/pid'
`, host, port, free[0], dir)

	for _, setting := range []string{"socket_dir", "pcp_socket_dir", "wd_ipc_socket_dir", "logdir"} {
		text += fmt.Sprintf("%s = '%s'\n", setting, dir)
	}

	settings := filepath.Join(dir, "pgpool.conf")
	if err := os.WriteFile(settings, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	// On SIGTERM, Pgpool-II would wait for its clients.
	address := net.JoinHostPort("127.0.0.1", strconv.Itoa(free[0]))
	return startPooler(t, program.Command(path, "-n", "-f", settings, "-F", os.DevNull), syscall.SIGQUIT, address)
}
