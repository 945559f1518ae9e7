package postgres

import (
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// tcpUserTimeout closes a connection whose sent data stays unacknowledged for this long. The stream
// sends a status update every second, so this detects a vanished host.
const tcpUserTimeout = 15 * time.Second

func userTimeout(network, _ string, c syscall.RawConn) error {
	if network == "unix" {
		return nil
	}

	var err error
	if cerr := c.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(tcpUserTimeout.Milliseconds()))
	}); cerr != nil {
		return cerr
	}
	return err
}
