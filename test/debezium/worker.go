package debezium

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"walrelay/internal/localdev"
	"walrelay/internal/localdev/child"
	"walrelay/test/harness/jars"
)

const (
	startLimit = 2 * time.Minute // about 5 s on two idle cores
	stopLimit  = 30 * time.Second
)

// Options configures a Worker.
type Options struct {
	Brokers  string            // as KAFKA_BROKERS takes them
	Flags    []string          // JVM flags
	Settings map[string]string // overrides for worker.properties
}

// Worker is a standalone Kafka Connect process. Its address and offset file survive restarts until
// Close, but connectors must be created again.
type Worker struct {
	URL     string // base URL of the REST API
	install *jars.Install
	options Options
	dir     *localdev.Folder
	process *child.Process
}

// New starts a worker without connectors and returns when it answers.
func New(ctx context.Context, install *jars.Install, o Options) (*Worker, error) {
	dir, err := localdev.NewFolder("", "connect")
	if err != nil {
		return nil, err
	}

	w := &Worker{install: install, options: o, dir: dir}
	err = w.configure()
	if err == nil {
		err = w.Start(ctx)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("start %s: %w\n%s", What, err, w.Tail()), w.Close())
	}
	return w, nil
}

func (w *Worker) configure() error {
	free, err := localdev.FreePorts(1)
	if err != nil {
		return err
	}

	w.URL = "http://" + net.JoinHostPort("127.0.0.1", strconv.Itoa(free[0]))
	settings := map[string]string{
		"bootstrap.servers": w.options.Brokers, "listeners": w.URL, "offset.storage.file.filename": filepath.Join(w.dir.Path, "offsets"),
		"key.converter": "org.apache.kafka.connect.storage.StringConverter", "value.converter": "org.apache.kafka.connect.storage.StringConverter",
		"plugin.discovery": "service_load", // class path scanning takes seconds
	}

	maps.Copy(settings, w.options.Settings)
	var text strings.Builder
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		text.WriteString(name + "=" + settings[name] + "\n")
	}
	if err := os.WriteFile(filepath.Join(w.dir.Path, "worker.properties"), []byte(text.String()), 0o600); err != nil {
		return fmt.Errorf("write worker.properties: %w", err)
	}
	return nil
}

// Start starts the worker again after Stop or Kill and returns when it answers.
func (w *Worker) Start(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startLimit)
	defer cancel()
	log, err := os.OpenFile(w.LogPath(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return fmt.Errorf("open the log: %w", err)
	}
	defer log.Close() // the child has its own copy

	cmd := exec.Command(w.install.Java,
		append(slices.Clone(w.options.Flags), "-Dorg.slf4j.simpleLogger.defaultLogLevel=info", "-Dorg.slf4j.simpleLogger.showDateTime=true",
			"-cp", w.install.ClassPath(), "org.apache.kafka.connect.cli.ConnectStandalone", filepath.Join(w.dir.Path, "worker.properties"))...)

	cmd.Stdout = log
	cmd.Stderr = log
	cmd.Dir = w.dir.Path
	w.process, err = child.Start(cmd, nil, syscall.SIGKILL)
	if err != nil {
		return err
	}

	for {
		if _, err := w.call(ctx, "GET", "/connectors", nil); err == nil {
			return nil
		}
		select {
		case <-w.process.Done():
			return fmt.Errorf("it ended before it answered: %v", w.process.Err())
		case <-ctx.Done():
			return fmt.Errorf("it does not answer: %w", ctx.Err())
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// Stop shuts the worker down gracefully, which commits Debezium's offsets.
func (w *Worker) Stop() error { return w.process.Stop(syscall.SIGTERM, stopLimit) }

// Kill crashes the worker.
func (w *Worker) Kill() error { return w.process.Kill() }

// Close kills the worker and removes its folder.
func (w *Worker) Close() error {
	var err error
	if w.process != nil {
		err = w.process.Kill()
	}
	return errors.Join(err, w.dir.Remove())
}

// Process is the JVM of the last Start.
func (w *Worker) Process() *child.Process { return w.process }

// LogPath returns the path of the log, which is appended to across restarts.
func (w *Worker) LogPath() string { return filepath.Join(w.dir.Path, "connect.log") }

// Tail returns the end of the log. Call it before Close, which removes the log.
func (w *Worker) Tail() string {
	const enough = 8 << 10
	text, err := os.ReadFile(w.LogPath())
	if err != nil {
		return err.Error()
	}
	return string(text[max(0, len(text)-enough):])
}
