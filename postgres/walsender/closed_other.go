//go:build !linux

package walsender

import "net"

// peerClosed returns false, because POLLRDHUP is specific to Linux. The next status updates detect a
// closed connection instead.
func peerClosed(net.Conn) bool { return false }
