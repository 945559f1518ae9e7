package config

import (
	"fmt"
	"net"
	"strconv"
)

// HTTP configures the HTTP server.
type HTTP struct {
	Addr string `env:"HTTP_ADDR" case:"lower" envDefault:"127.0.0.1:8080" doc:"Listen address (host:port) for /metrics, /healthz, /readyz and the status page; off disables the server."`
}

// HTTPOff is the address that disables the server.
const HTTPOff = "off"

// Validate rejects a malformed address.
func (h HTTP) Validate() []error {
	if h.Addr == HTTPOff {
		return nil
	}

	_, port, _ := net.SplitHostPort(h.Addr) // the port is empty after an error
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return []error{fmt.Errorf("HTTP_ADDR: %q is not an address: write host:port, such as 127.0.0.1:8080 or :8080", h.Addr)}
	}
	return nil
}
