// Package child runs a server as a child process, optionally as an unprivileged user. On Linux the
// child is signaled if its parent dies.
package child

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"time"
)

// Process is a started child. Done is closed once it has been reaped.
type Process struct {
	cmd  *exec.Cmd
	done chan struct{}
	err  error // result of Wait; valid after done is closed
}

// Start starts cmd in its own process group, so that Ctrl-C reaches only the parent. orphaned is
// the signal that the child receives on Linux if the parent dies. A nil account means the current
// user. Stdout and Stderr should be nil or files: otherwise a grandchild that holds them open
// delays Done.
func Start(cmd *exec.Cmd, as *Account, orphaned os.Signal) (*Process, error) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if as != nil {
		cmd.SysProcAttr.Credential = &syscall.Credential{Uid: as.uid, Gid: as.gid}
	}
	signalIfOrphaned(cmd.SysProcAttr, orphaned)

	p := &Process{cmd: cmd, done: make(chan struct{})}
	started := make(chan error, 1)
	go p.run(started)

	if err := <-started; err != nil {
		return nil, fmt.Errorf("start %s: %w", cmd.Path, err)
	}
	return p, nil
}

// run stays on one OS thread until the child exits, because Linux sends the parent-death signal
// when the forking thread exits.
func (p *Process) run(started chan<- error) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	defer close(p.done)

	if err := p.cmd.Start(); err != nil {
		started <- err
		return
	}

	started <- nil
	p.err = p.cmd.Wait()
}

// Pid returns the process id, even after the process has exited.
func (p *Process) Pid() int { return p.cmd.Process.Pid }

// Done returns a channel that is closed when the process has exited.
func (p *Process) Done() <-chan struct{} { return p.done }

// Running reports whether the process is still running.
func (p *Process) Running() bool {
	select {
	case <-p.done:
		return false
	default:
		return true
	}
}

// Err waits for the process to exit and returns the result of exec.Cmd.Wait.
func (p *Process) Err() error {
	<-p.done
	return p.err
}

// Signal sends sig. It is not an error if the process has already exited.
func (p *Process) Signal(sig os.Signal) error {
	if err := p.cmd.Process.Signal(sig); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("signal process %d: %w", p.Pid(), err)
	}
	return nil
}

// Wait waits until the process exits or ctx is done.
func (p *Process) Wait(ctx context.Context) error {
	select {
	case <-p.done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Kill sends SIGKILL to the process group and waits for the process to exit.
func (p *Process) Kill() error {
	if p.Running() {
		// With Setpgid, the group's number is the child's pid.
		if err := syscall.Kill(-p.Pid(), syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
			return fmt.Errorf("kill process %d: %w", p.Pid(), err)
		}
	}

	<-p.done
	return nil
}

// Stop sends sig and waits for the process to exit, killing it after grace.
func (p *Process) Stop(sig os.Signal, grace time.Duration) error {
	if err := p.Signal(sig); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(context.Background(), grace)
	defer cancel()

	if p.Wait(ctx) == nil {
		return nil
	}
	return p.Kill()
}
