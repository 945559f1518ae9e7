package main

import (
	"net"
	"strings"
	"testing"

	"walrelay/cmd/walrelay/internal/cli"
)

// The comparison of the settings connects before the command does, which must not double the wait.
func TestCommandsWaitOnceForAHangingDatabase(t *testing.T) {
	for _, command := range []string{"audit", "replay --all", "slot recover --yes", "reshard 2"} {
		hanging, err := net.Listen("tcp", "127.0.0.1:0") // the kernel accepts connections, and nothing reads them
		if err != nil {
			t.Fatal(err)
		}
		defer hanging.Close()

		address := hanging.Addr().String()
		code, _, stderr := call(t, map[string]string{
			"DATABASE_URL":   "postgres://relay@" + address + "/shop?sslmode=disable&connect_timeout=1",
			"KAFKA_BROKERS":  address,
			"ROUTER_SERVICE": "shop",
		}, strings.Fields(command)...)
		if code != cli.ExitFailure || !strings.Contains(stderr, "no connection to PostgreSQL at "+address) {
			t.Errorf("%s: exit code %d, with %s", command, code, stderr)
		}
		if n := countWaiting(t, hanging); n > 1 {
			t.Errorf("%s has connected %d times", command, n)
		}
	}
}

// countWaiting returns the number of connections in a listener's queue, whose end it marks with one of its own.
func countWaiting(t *testing.T, listener net.Listener) int {
	last, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer last.Close()

	for n := 0; ; n++ {
		conn, err := listener.Accept()
		if err != nil {
			t.Fatal(err)
		}
		conn.Close()
		if conn.RemoteAddr().String() == last.LocalAddr().String() {
			return n
		}
	}
}
