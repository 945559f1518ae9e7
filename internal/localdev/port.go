package localdev

import (
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
)

// Stay below the ephemeral range (from 32768 on Linux), in which an outgoing connection could take
// the port before a server starts or restarts.
const (
	lowestPort  = 10_000
	highestPort = 32_767
)

// reservations keeps the sockets of reserve from being closed by the garbage collector.
var reservations struct {
	sync.Mutex
	sockets []*net.UDPConn
}

// FreePorts returns n distinct unused ports on 127.0.0.1. No other call, in any process, returns them while this process runs.
func FreePorts(n int) ([]int, error) {
	var ports []int
	var last error
	for range 100 * n {
		port := lowestPort + 2*rand.IntN((highestPort-lowestPort+1)/2)
		if err := reserve(port); err != nil {
			last = err
			continue
		}

		ports = append(ports, port)
		if len(ports) == n {
			return ports, nil
		}
	}
	return nil, fmt.Errorf("find a free port: %w", last)
}

// reserve claims an unused even port by binding the UDP port above it. A server needs seconds to start
// or restart, and its own port looks free meanwhile.
func reserve(port int) error {
	loopback := net.IPv4(127, 0, 0, 1)
	socket, err := net.ListenUDP("udp", &net.UDPAddr{IP: loopback, Port: port + 1})
	if err != nil {
		return err
	}

	probe, err := net.ListenTCP("tcp", &net.TCPAddr{IP: loopback, Port: port})
	if err != nil {
		socket.Close()
		return err
	}

	reservations.Lock()
	defer reservations.Unlock()

	reservations.sockets = append(reservations.sockets, socket)
	return probe.Close()
}
