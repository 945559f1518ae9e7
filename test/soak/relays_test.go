package soak

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"strings"

	"walrelay/test/harness/logcheck"
)

// replica is a relay process that runs all pipelines.
type replica struct {
	*process
	addr string
}

func (s *soak) startRelay(name string) *replica {
	addr := s.freeAddrs(1)[0]
	p := s.spawn(&process{name: name, args: []string{s.binary, "run"}, env: append([]string{"HTTP_ADDR=" + addr}, s.env...)})
	s.t.Cleanup(func() {
		log, err := os.ReadFile(p.log.Name())
		s.must(err)
		logcheck.NoSQLErrors(s.t, string(log))
	})
	return &replica{p, addr}
}

// walrelay runs a command with the relays' settings and returns its standard output.
func (s *soak) walrelay(args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(s.t.Context(), waitLimit)
	defer cancel()
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, s.binary, args...)
	cmd.Env = s.env
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("walrelay %s: %w: %s", strings.Join(args, " "), err, &stderr)
	}
	return out, err
}

// streams counts the pipelines that a relay streams or, if they are set to, polls. It fails unless it stands by for the others.
func (s *soak) streams(ctx context.Context, r *replica) (n int, err error) {
	for _, p := range s.pipelines {
		text, err := request(ctx, http.MethodGet, r.addr+"/status.json?pipeline="+p.name, "")
		if err != nil {
			return 0, err
		}

		var status struct {
			Phase, Reason string
			Ready         bool
		}
		if err := json.Unmarshal(text, &status); err != nil {
			return 0, err
		}

		active := "streaming"
		if strings.HasSuffix(p.name, "_polling") {
			active = "polling"
		}
		if !status.Ready || status.Phase != active && status.Phase != "standby" {
			return 0, fmt.Errorf("%s on %s: %+v", p.name, r.name, status)
		}
		if status.Phase == active {
			n++
		}
	}
	return n, nil
}

// awaitStreaming waits until the given relays stream all pipelines between them.
func (s *soak) awaitStreaming(relays ...*replica) error {
	return s.await("every pipeline is streaming", func(ctx context.Context) error {
		total := 0
		for _, r := range relays {
			n, err := s.streams(ctx, r)
			if err != nil {
				return err
			}
			total += n
		}
		if total != len(s.pipelines) {
			return fmt.Errorf("%d streams for %d pipelines", total, len(s.pipelines))
		}
		return nil
	})
}
