package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"walrelay/test/harness"
	"walrelay/test/harness/kraft"
)

const (
	logDir = workDir + "/logs"
	upPath = ".cache/up" // built by the Makefile
)

// job is one process. Its selection names the tests that it runs.
type job struct {
	selection
	wanted pattern // selects among their subtests
}

// String is unique within a run.
func (j job) String() string {
	words := []string{j.target, j.variant}
	if j.pkg != nil {
		words = append(words, j.pkg.name())
	}
	if j.separately {
		words = append(words, j.tests[0])
	}
	return strings.Join(slices.DeleteFunc(words, func(word string) bool { return word == "" }), " ")
}

// result describes a job that has ended.
type result struct {
	job
	began, ended time.Time
	cpu          time.Duration // includes the relays and servers, except for the shared Kafka broker
	output       string
	err          error
}

func resetLogs() error { return errors.Join(os.RemoveAll(logDir), os.MkdirAll(logDir, 0o755)) }

func (j job) logPath() string {
	return filepath.Join(logDir, strings.NewReplacer(" ", "_", "/", "-").Replace(j.String())+".log")
}

// arguments returns the job's command line.
func (j job) arguments() []string {
	args := j.command
	limit := 20 * time.Minute
	switch {
	case j.background: // it can last as long as all the other jobs together
		limit = 3 * time.Hour
	case j.race, j.exhaustive:
		limit = 90 * time.Minute
	}

	if j.pkg != nil {
		tests := j.wanted.restrictedTo(j.tests)
		args = append([]string{j.binary(), "-test.v", "-test.paniconexit0", "-test.timeout=" + limit.String(), "-test.run=" + tests}, j.flags...)
		if j.separately {
			args = append(args, "-test.parallel=4")
		}
	}
	if j.withoutJava {
		// A second up finds no program except Go, and falls back to the embedded broker, which strict mode would forbid.
		up := filepath.Join(j.pkg.root(), upPath)
		const onlyGo = `exec env PATH="$(go env GOROOT)/bin" "$@"`
		args = append([]string{"sh", "-c", onlyGo, "sh", "JAVA_HOME=", harness.EnvBrokers + "=", harness.EnvStrict + "=", up, "-postgres=false", "--"}, args...)
	}
	if j.kafka.version != "" {
		up := filepath.Join(j.pkg.root(), upPath)
		env := []string{"env", harness.EnvBrokers + "=", kraft.EnvVersion + "=" + j.kafka.version, kraft.EnvProtocol + "=" + j.kafka.protocol}
		args = slices.Concat(env, []string{up, "-postgres=false", "--"}, args)
	}
	if j.background {
		return append([]string{"nice", "-n", "19"}, args...)
	}
	return args
}

// inOwnSession gives a job its own share of the processors. Linux divides them between sessions first (autogroup), and
// each PostgreSQL backend has one. In a common session, all tests and relays together would weigh as much as one backend.
func inOwnSession(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) } // Ctrl-C no longer reaches its children
}

func (j job) run(ctx context.Context, servers *serverPool) result {
	r := result{job: j, began: time.Now()}
	r.err = r.execute(ctx, servers)
	r.ended = time.Now()
	return r
}

func (r *result) execute(ctx context.Context, servers *serverPool) error {
	// A file rather than a pipe, which a server that outlives a crashed test would hold open.
	log, err := os.Create(r.logPath())
	if err != nil {
		return err
	}
	defer log.Close()

	args := r.arguments()
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Stdout = log
	cmd.Stderr = log
	cmd.Env = append(os.Environ(), r.environ...)
	if r.pkg != nil {
		cmd.Dir = r.pkg.Dir
		cmd.Env = append(cmd.Env, "PWD="+cmd.Dir)
	}

	if !r.background {
		inOwnSession(cmd)
	}

	server, err := servers.acquire(ctx, r.major)
	if err != nil {
		return err
	}
	if server != nil {
		cmd.Env = append(cmd.Env, harness.EnvPostgres+"="+harness.Endpoints{harness.EndpointOf(server)}.String())
	}

	before := sessionCPU(server)
	failure := cmd.Run()
	if cmd.ProcessState != nil {
		r.cpu = cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime() + sessionCPU(server) - before
	}

	switch {
	case server == nil:
	case failure == nil:
		servers.release(server)
	default: // the test may have left a lock or a slot behind
		fmt.Fprintln(log, "log of PostgreSQL kept:", harness.KeepLog(server.LogPath(), r.String()))
		failure = errors.Join(failure, server.Close())
	}

	output, err := os.ReadFile(r.logPath())
	r.output = string(output)
	return errors.Join(failure, err)
}
