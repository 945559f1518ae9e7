package soak

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"text/template"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/localdev"
	"walrelay/internal/localdev/child"
	"walrelay/test/harness"
)

//go:embed patroni.yml
var patroniConfig string

// node is a Patroni agent and its PostgreSQL. The exported fields fill in patroni.yml.
type node struct {
	Name, API, Addr, Etcd, Bin, Home string
	agent                            *process
}

// startPatroni starts etcd and two nodes, and waits for a primary with a synchronous standby.
func (s *soak) startPatroni() {
	account, err := child.Unprivileged()
	s.must(err)
	dir, err := localdev.NewFolder("", "patroni")
	s.must(err)

	s.t.Cleanup(func() {
		if s.t.Failed() {
			s.log("PostgreSQL's data directories are kept in %s", dir.Path)
			s.must(dir.Keep())
			return
		}
		s.must(dir.Remove())
	})

	s.must(account.Own(dir.Path))
	addrs := s.freeAddrs(6)
	client := "http://" + addrs[0]
	peer := "http://" + addrs[1]
	s.spawn(&process{name: "etcd", args: []string{"etcd", "--data-dir", filepath.Join(dir.Path, "etcd"), "--unsafe-no-fsync",
		"--listen-client-urls", client, "--advertise-client-urls", client,
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", "default=" + peer}})

	for i := range s.nodes {
		name := fmt.Sprint("patroni", i+1)
		n := &node{Name: name, API: addrs[2+i], Addr: addrs[4+i], Etcd: addrs[0], Bin: s.postgres.Dir, Home: filepath.Join(dir.Path, name)}
		s.nodes[i] = n
		var config strings.Builder
		s.must(template.Must(template.New("").Parse(patroniConfig)).Execute(&config, n))
		path := filepath.Join(n.Home, "patroni.yml")
		s.must(errors.Join(os.Mkdir(n.Home, 0o700), os.WriteFile(path, []byte(config.String()), 0o600), account.Own(n.Home), account.Own(path)))
		certificate, key, err := harness.SelfSigned()
		pem := filepath.Join(n.Home, "server.pem")
		s.must(errors.Join(err, os.WriteFile(pem, append(key, certificate...), 0o600), account.Own(pem)))
		n.agent = s.spawn(&process{name: name, args: []string{"patroni", path}, env: []string{"HOME=" + n.Home}, dir: n.Home, account: account})
		s.serverLogs = append(s.serverLogs, &serverLog{path: n.agent.log.Name(), errors: postgresError})
		s.t.Cleanup(func() { s.must(n.halt(syscall.SIGQUIT)) })
	}
	_, _, err = s.awaitRoles()
	s.must(err)
}

// postgresBinaries finds a complete installation. The harness's downloads lack pg_rewind.
func (s *soak) postgresBinaries() localdev.Binaries {
	for _, b := range localdev.Available(s.t.Context(), localConfig()) {
		if _, err := exec.LookPath(filepath.Join(b.Dir, "pg_rewind")); err == nil {
			s.log("%s", b)
			return b
		}
	}
	s.t.Fatal("no PostgreSQL with pg_rewind was found: install the server package or set PG_BIN")
	return localdev.Binaries{}
}

// halt kills the agent and signals its postmaster, which runs in a session of its own.
func (n *node) halt(sig syscall.Signal) error {
	if !n.agent.Running() {
		return nil // postmaster.pid may be stale
	}
	if err := n.agent.Kill(); err != nil {
		return err
	}

	text, err := os.ReadFile(filepath.Join(n.Home, "data", "postmaster.pid"))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}

	line, _, _ := strings.Cut(string(text), "\n")
	pid, err := strconv.Atoi(line)
	if err != nil || pid <= 0 {
		return fmt.Errorf("postmaster.pid of %s starts with %q instead of a pid", n.Name, line)
	}
	return syscall.Kill(pid, sig)
}

// is queries one of Patroni's health checks, such as "primary".
func (n *node) is(ctx context.Context, role string) error {
	_, err := request(ctx, http.MethodGet, n.API+"/"+role, "")
	return err
}

// roles fails unless the cluster has a primary and a synchronous standby.
func (s *soak) roles(ctx context.Context) (primary, standby *node, err error) {
	primary = s.nodes[0]
	standby = s.nodes[1]
	if primary.is(ctx, "primary") != nil {
		primary, standby = standby, primary
	}
	return primary, standby, errors.Join(primary.is(ctx, "primary"), standby.is(ctx, "synchronous"))
}

// patroniHealthy also requires that the standby streams and has copies of the permanent slots.
func (s *soak) patroniHealthy(ctx context.Context) error {
	_, standby, err := s.roles(ctx)
	if err != nil {
		return err
	}
	slots, err := query[string](ctx, "postgres://postgres@"+standby.Addr+"/postgres?sslmode=disable",
		"SELECT r.slot_name::text FROM pg_replication_slots r, pg_stat_wal_receiver w WHERE w.status = 'streaming' AND r.slot_name LIKE '%permanent'")
	if err == nil && len(slots) != len(deliveries) {
		err = fmt.Errorf("the standby is not streaming, or has only the slots %v", slots)
	}
	return err
}

// declareSlot makes a slot permanent, as docs/operate/failover.md describes.
func (s *soak) declareSlot(name string) {
	s.must(s.await("Patroni has created slot "+name, func(ctx context.Context) error {
		_, err := request(ctx, http.MethodPatch, s.nodes[0].API+"/config",
			fmt.Sprintf(`{"slots": {%q: {"type": "logical", "database": %[1]q, "plugin": "pgoutput"}}}`, name))
		if err != nil {
			return err
		}

		found, err := query[int](ctx, s.databaseURL(name), "SELECT 1 FROM pg_replication_slots WHERE slot_name = current_database()")
		if err == nil && len(found) == 0 {
			err = errors.New("it does not exist yet")
		}
		return err
	}))
}

// databaseURL connects to whichever node is the primary.
func (s *soak) databaseURL(database string) string {
	return fmt.Sprintf("postgres://postgres@%s,%s/%s?target_session_attrs=read-write&sslmode=disable", s.nodes[0].Addr, s.nodes[1].Addr, database)
}

// query returns a single-column result. It connects each time, because the primary changes.
func query[T any](ctx context.Context, url, sql string) ([]T, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	conn, err := pgx.Connect(ctx, url)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)

	rows, err := conn.Query(ctx, sql)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowTo[T])
}
