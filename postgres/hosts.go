package postgres

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// Addresses returns each distinct host:port of DATABASE_URL, in order.
func Addresses(cfg *pgconn.Config) []string {
	all := []string{address(cfg.Host, cfg.Port)}
	for _, f := range cfg.Fallbacks { // includes non-TLS fallbacks to the same host
		if a := address(f.Host, f.Port); !slices.Contains(all, a) {
			all = append(all, a)
		}
	}
	return all
}

// attempts returns the hosts in the order in which pgx tries them. With sslmode=prefer or allow, each is listed with and without TLS.
func attempts(cfg *pgconn.Config) []*pgconn.FallbackConfig {
	return append([]*pgconn.FallbackConfig{{Host: cfg.Host, Port: cfg.Port, TLSConfig: cfg.TLSConfig}}, cfg.Fallbacks...)
}

func isSocket(a *pgconn.FallbackConfig) bool {
	network, _ := pgconn.NetworkAddress(a.Host, a.Port)
	return network == "unix"
}

func address(host string, port uint16) string { return net.JoinHostPort(host, strconv.Itoa(int(port))) }

func hosts(cfg *pgx.ConnConfig) string { return strings.Join(Addresses(&cfg.Config), ", ") }

// pinAddresses implements libpq's hostaddr: each host is reached at the given IP address, unless that
// is empty. Its name is still used to verify the certificate and to search the password file.
func pinAddresses(cfg *pgconn.Config, ips []string, source string) error {
	invalid := errors.New(source + " cannot be read: hostaddr needs one IP address for each name in host; without names, put the addresses in host")
	all := Addresses(cfg)
	pinned := make(map[string]string)

	if len(all) != len(ips) {
		return invalid
	}

	for i, ip := range ips {
		host, _, _ := net.SplitHostPort(all[i])
		network, _ := pgconn.NetworkAddress(host, cfg.Port)
		_, err := netip.ParseAddr(ip)
		if other, repeated := pinned[host]; repeated && other != ip || ip != "" && (err != nil || network == "unix") {
			return invalid
		}
		pinned[host] = ip
	}

	lookup := cfg.LookupFunc
	cfg.LookupFunc = func(ctx context.Context, host string) ([]string, error) {
		return lookup(ctx, cmp.Or(pinned[host], host))
	}
	return nil
}

// Server is one of the hosts in DATABASE_URL.
type Server struct {
	Address string
	Config  *pgx.ConnConfig // connects only to this host, whether or not it is the primary
}

// Servers returns the hosts of a configuration, in order.
func Servers(cfg *pgx.ConnConfig) (all []Server) {
	for _, addr := range Addresses(&cfg.Config) {
		one := cfg.Copy()
		own := slices.DeleteFunc(attempts(&one.Config), func(f *pgconn.FallbackConfig) bool { return address(f.Host, f.Port) != addr })
		one.Host = own[0].Host
		one.Port = own[0].Port
		one.TLSConfig = own[0].TLSConfig
		one.Fallbacks = own[1:]
		one.ValidateConnect = nil
		all = append(all, Server{addr, one})
	}
	return all
}

// SameServer reports whether two connections of Connect lead to the same running server.
func SameServer(a, b *pgconn.PgConn) bool { return serverOf(a).started == serverOf(b).started }

// preferPrimary selects the writable primary among several hosts, unless target_session_attrs selects
// a server. See also connectOrStandby.
func preferPrimary(cfg *pgconn.Config) {
	if cfg.ValidateConnect != nil || len(Addresses(cfg)) == 1 {
		return
	}

	cfg.ValidateConnect = func(_ context.Context, conn *pgconn.PgConn) error {
		if err := serverOf(conn).writeError(); err != nil {
			return notPreferredError{err}
		}
		return nil
	}
}

type notPreferredError struct{ error }

func (e notPreferredError) Unwrap() error { return e.error }

// connectOrStandby connects. If that fails because preferPrimary found no writable server, it connects
// to the first available one, because some commands only read.
func connectOrStandby(ctx context.Context, cfg *pgx.ConnConfig) (*pgx.Conn, error) {
	conn, err := connect(ctx, cfg.Copy())
	if err != nil && errors.As(explainConnectError(cfg, err), new(notPreferredError)) {
		anyServer := cfg.Copy()
		anyServer.ValidateConnect = nil
		conn, err = connect(ctx, anyServer)
	}
	if err != nil {
		return nil, explainConnectError(cfg, err)
	}
	return conn, nil
}

// dialSameHost restricts second to the address that first has dialled last.
func dialSameHost(first, second *pgconn.Config) {
	if len(Addresses(first)) == 1 {
		return
	}

	var last atomic.Pointer[string] // atomic, because cancel requests also dial
	dial := first.DialFunc
	first.DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error) {
		last.Store(&addr)
		return dial(ctx, network, addr)
	}
	second.DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error) {
		if addr != *last.Load() {
			return nil, errors.New("another host was selected")
		}
		return dial(ctx, network, addr)
	}
}
