package deploy

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"walrelay/test/integration/fixture"
)

// A relay in a container reports a PID that belongs to an unrelated process outside it.
func TestLogLevelDoesNotSignalAnotherProcess(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("builds the binary")
	}

	for scope, want := range map[string]string{"elsewhere": "in another container", "": "cannot be verified"} {
		other := exec.CommandContext(t.Context(), "sleep", "600")
		if err := other.Start(); err != nil {
			t.Fatal(err)
		}

		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprintf(w, `{"mode":"wal","phase":"streaming","pid":%d,"pid_scope":%q,"log_level":"info"}`, other.Process.Pid, scope)
		}))
		t.Cleanup(server.Close)

		command := fixture.Command(t, []string{"HTTP_ADDR=" + server.Listener.Addr().String()}, "log-level", "debug")
		if code := command.Code(t); code != 1 || !strings.Contains(command.Log(), want) {
			t.Errorf("exit code %d and %q, want 1 and %q", code, command.Log(), want)
		}

		_ = other.Process.Kill() // the wait status shows which signal came first
		_ = other.Wait()
		if got := other.ProcessState.Sys().(syscall.WaitStatus).Signal(); got != syscall.SIGKILL {
			t.Errorf("the unrelated process was terminated by %v", got)
		}
	}
}

func TestLogLevelChangesALocalRelay(t *testing.T) {
	t.Parallel()
	relay := fixture.New(t).Binary(t).Ready(t)
	environ := []string{"HTTP_ADDR=" + address.FindStringSubmatch(relay.Log())[1]}
	for _, level := range []string{"debug", "error"} {
		if command := fixture.Command(t, environ, "log-level", level); command.Code(t) != 0 || command.Log() != level+"\n" {
			t.Errorf("log-level %s printed %q", level, command.Log())
		}
	}
	relay.Stop(t)
}

// Ubuntu 22.04 has systemd 249, and the specifier for the credentials directory was added in 251.
func TestSystemdPasswordRecipeNeedsNoSpecifier(t *testing.T) {
	recipe := regexp.MustCompile(`LoadCredential=(\w+):.*\n.*Environment=\w+_FILE=(.*)`)
	for _, path := range []string{"../../packaging/walrelay.service", "../../docs/deploy/install.md"} {
		if m := recipe.FindStringSubmatch(read(t, path)); m == nil || m[2] != "/run/credentials/walrelay.service/"+m[1] {
			t.Errorf("%s: the recipe %q does not use the credential's absolute path", path, m)
		}
	}
}

// SIGQUIT stands in for a crash, because the Go runtime exits the same way as after a panic.
func TestSystemdRestartsAfterCrashButNotInvalidConfiguration(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	unit := read(t, "../../packaging/walrelay.service")
	values := func(key string) (all []string) {
		for _, m := range regexp.MustCompile(`(?m)^`+key+`=(.*)$`).FindAllStringSubmatch(unit, -1) {
			all = append(all, strings.Fields(m[1])...)
		}
		return all
	}

	start := func(extra ...string) *fixture.Binary {
		environ := slices.Concat(f.Environ(), values("Environment"), extra)
		return fixture.Program(t, "/bin/sh", environ, "-c", `ulimit -c 0; exec "$0" run`, fixture.Build(t))
	}

	restarts := func(code int) bool {
		return code != 0 && slices.Contains(values("Restart"), "on-failure") &&
			!slices.Contains(values("RestartPreventExitStatus"), strconv.Itoa(code))
	}

	relay := start().Ready(t)
	if err := syscall.Kill(relay.Pid(), syscall.SIGQUIT); err != nil {
		t.Fatal(err)
	}
	if code := relay.Code(t); !restarts(code) {
		t.Errorf("no restart after a crash with exit code %d", code)
	}
	if code := start("RELAY_MODE=invalid").Code(t); restarts(code) {
		t.Errorf("restart after a configuration error with exit code %d", code)
	}

	for _, signal := range []string{"SIGHUP", "SIGPIPE"} { // Restart=on-failure excludes them
		if !slices.Contains(values("RestartForceExitStatus"), signal) {
			t.Errorf("no restart after %s", signal)
		}
	}
}
