package soak

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"syscall"

	"walrelay/internal/localdev"
	"walrelay/internal/localdev/child"
)

// process is a restartable child whose output goes to NAME.log in the evidence directory.
type process struct {
	*child.Process
	name, dir string
	args, env []string
	account   *child.Account
	log       *os.File
}

// spawn starts a process, and kills it when the test ends.
func (s *soak) spawn(p *process) *process {
	p.log = s.create(p.name + ".log")
	s.must(p.start())
	s.t.Cleanup(func() {
		if p.Running() {
			s.must(p.Kill())
		}
	})
	return p
}

func (p *process) start() error {
	cmd := exec.Command(p.args[0], p.args[1:]...)
	cmd.Stdout = p.log
	cmd.Stderr = p.log
	cmd.Dir = p.dir
	cmd.Env = append([]string{"PATH=" + os.Getenv("PATH")}, p.env...)
	started, err := child.Start(cmd, p.account, syscall.SIGTERM) // lets an orphaned Patroni stop PostgreSQL
	if err == nil {
		p.Process = started
	}
	return err
}

func (s *soak) freeAddrs(n int) (addrs []string) {
	ports, err := localdev.FreePorts(n)
	s.must(err)
	for _, port := range ports {
		addrs = append(addrs, fmt.Sprint("127.0.0.1:", port))
	}
	return addrs
}

func localConfig() localdev.Config {
	return localdev.Config{Bin: os.Getenv("PG_BIN"), Cache: os.Getenv("WALRELAY_CACHE")}
}

// request returns the response body of http://target, or an error unless the status is 200.
func request(ctx context.Context, method, target, body string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, method, "http://"+target, strings.NewReader(body))
	if err != nil {
		return nil, err
	}

	req.Close = true // an idle connection would count towards the relay's goroutines
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()

	text, err := io.ReadAll(res.Body)
	if err == nil && res.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s %s: %s: %.200s", method, target, res.Status, text)
	}
	return text, err
}
