package sink

import (
	"crypto/tls"
	"net"
)

// resetOnClose makes the kernel discard a connection's unsent data when the connection is closed, even by
// the death of the process. By default the kernel keeps retransmitting for minutes, so a former leader's
// request could reach Kafka after the newer events of its successor. No record is lost, because a record
// counts as published only once the broker has responded.
//
// It does nothing if the caller's dialer hides the TCP connection.
func resetOnClose(conn net.Conn) error {
	if secured, ok := conn.(*tls.Conn); ok {
		conn = secured.NetConn()
	}
	if tcp, ok := conn.(*net.TCPConn); ok {
		return tcp.SetLinger(0)
	}
	return nil
}
