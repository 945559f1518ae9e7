//go:build !linux

package walsender

import "net"

// detach returns conn unchanged. Bypassing Go's poller is only implemented and measured on Linux.
func detach(conn net.Conn) (net.Conn, error) { return conn, nil }
