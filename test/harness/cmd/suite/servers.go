package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"walrelay/internal/localdev"
	"walrelay/test/harness"
)

// serverPool lends each running job a PostgreSQL server of its own. On a server that jobs shared, every
// walsender would decode the WAL of all of them, and one open transaction would delay all new slots.
type serverPool struct {
	mu struct {
		sync.Mutex
		idle []*localdev.Server
	}
}

// acquire returns nil if major is 0 or unavailable. The tests that need it then report that they did not run.
func (p *serverPool) acquire(ctx context.Context, major int) (*localdev.Server, error) {
	if major == 0 {
		return nil, nil
	}
	if server := p.takeIdle(major); server != nil {
		return server, nil
	}
	return harness.StartShared(ctx, major, nil)
}

func (p *serverPool) takeIdle(major int) *localdev.Server {
	p.mu.Lock()
	defer p.mu.Unlock()
	i := slices.IndexFunc(p.mu.idle, func(s *localdev.Server) bool { return s.Binaries().Major == major })
	if i < 0 {
		return nil
	}
	server := p.mu.idle[i]
	p.mu.idle = slices.Delete(p.mu.idle, i, i+1)
	return server
}

func (p *serverPool) release(server *localdev.Server) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.idle = append(p.mu.idle, server)
}

// close stops the servers. All must have been released or closed.
func (p *serverPool) close() (err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, server := range p.mu.idle {
		err = errors.Join(err, server.Close())
	}
	return err
}

// sessionCPU returns the CPU time of the server's postmaster and of the sessions that have ended. It is 0 without a
// server, and on systems other than Linux.
func sessionCPU(server *localdev.Server) (total time.Duration) {
	if server == nil {
		return 0
	}

	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", server.Pid()))
	if err != nil {
		return 0
	}
	for _, field := range strings.Fields(string(stat))[13:17] { // utime, stime, cutime and cstime in proc(5)
		ticks, _ := strconv.Atoi(field)
		total += time.Duration(ticks) * 10 * time.Millisecond
	}
	return total
}
