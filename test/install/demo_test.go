package install

import (
	"bytes"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/harness/logcheck"
	"walrelay/test/integration/fixture"
)

// Ctrl-C, which signals the whole process group, stops the demo without an error.
func TestCtrlCStopsMakeDemoCleanly(t *testing.T) {
	harness.Only(t, harness.Packaging)
	cmd := exec.Command("make", "demo")
	cmd.Dir = "../.."
	for _, variable := range os.Environ() {
		// Drop the settings of an enclosing make test.
		if !strings.HasPrefix(variable, "MAKE") && !strings.HasPrefix(variable, "KAFKA_") {
			cmd.Env = append(cmd.Env, variable)
		}
	}

	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	read, write, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer read.Close()

	cmd.Stdout = write
	cmd.Stderr = write
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	write.Close()
	// Kill any processes that the demo leaves.
	t.Cleanup(func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) })

	var output bytes.Buffer
	interrupted := make(chan struct{})
	go func() {
		defer close(interrupted)
		watched := io.TeeReader(read, &output)
		for part := make([]byte, 4096); !strings.Contains(output.String(), "OrderConfirmed"); {
			if _, err := watched.Read(part); err != nil {
				return
			}
		}
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGINT)
		_, _ = io.Copy(&output, read)
	}()

	select {
	case <-interrupted:
	case <-fixture.Within(t, 2*fixture.Limit).Done():
		t.Fatal("the demo does not end")
	}

	_ = cmd.Wait() // make is expected to die of SIGINT
	logcheck.NoSQLErrors(t, output.String())
	if text := output.String(); !strings.Contains(text, "0 lost, 0 duplicates") || strings.Contains(text, "Error") {
		t.Errorf("make demo says:\n%s", text)
	}
}
