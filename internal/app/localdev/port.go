package localdev

import (
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
)

// Stay below the ephemeral range (from 32768 on Linux), in which an outgoing connection could take
// the port before a server starts or restarts.
const (
	lowestPort  = 10_000
	highestPort = 32_767
)

// FreePorts returns n distinct unused ports on 127.0.0.1.
func FreePorts(n int) ([]int, error) {
	var ports []int
	var last error
	for range 100 * n {
		port := lowestPort + rand.IntN(highestPort-lowestPort+1)
		l, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port)))
		if err != nil {
			last = err
			continue
		}
		defer l.Close() // held until all are found, so that they differ
		ports = append(ports, port)
		if len(ports) == n {
			return ports, nil
		}
	}
	return nil, fmt.Errorf("find a free port: %w", last)
}
