package kraft

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"text/template"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/internal/localdev"
	"walrelay/internal/localdev/child"
)

const (
	startLimit = 5 * time.Minute // about 5 s on two idle cores, but over a minute on busy ones
	stopLimit  = time.Minute     // Kafka's own controlled shutdown takes about 3 s
)

// The broker's configuration, as a template.
//
//go:embed server.properties
var properties string

type settings struct {
	Port, Controller int
	Advertised       string // host:port
	Data             string
	Listeners        []Listener
	More             map[string]string
	ZooKeeper        bool   // it has the port of the controller
	ClusterID        string // empty for the id that all other brokers share
	Protocol         string // inter.broker.protocol.version; empty for the default
}

// Listener is a broker listener in addition to the default PLAINTEXT one.
type Listener struct {
	Name       string            // in capitals, as in the broker's configuration
	Protocol   string            // SSL, SASL_SSL or SASL_PLAINTEXT
	Advertised string            // host:port that clients are sent to; empty means the listener itself
	Settings   map[string]string // names without "listener.name.<name>."

	Port int // 0 for a free one
}

// Direct is the host:port that the listener listens on.
func (l Listener) Direct() string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(l.Port)) }

// Prefix returns the prefix of the listener's property names.
func (l Listener) Prefix() string { return "listener.name." + strings.ToLower(l.Name) + "." }

// Option configures New.
type Option func(*Broker)

// With adds a listener.
func With(l Listener) Option {
	return func(b *Broker) { b.set.Listeners = append(b.set.Listeners, l) }
}

// Setting adds a line to server.properties.
func Setting(name, value string) Option { return func(b *Broker) { b.set.More[name] = value } }

// OtherCluster gives the broker another cluster id. ZooKeeper always does.
func OtherCluster() Option { return func(b *Broker) { b.set.ClusterID = otherClusterID } }

// ShortLived disables the JVM's optimizing compiler and concurrent garbage collector, which saves
// about four CPU-seconds per start.
func ShortLived() Option {
	return func(b *Broker) {
		b.flags = append(b.flags, "-XX:TieredStopAtLevel=1", "-XX:-UseG1GC", "-XX:+UseSerialGC")
	}
}

// Property sets a system property of the JVM.
func Property(name, value string) Option {
	return func(b *Broker) { b.flags = append(b.flags, "-D"+name+"="+value) }
}

func writeProperties(path string, s settings) error {
	tmpl, err := template.New("server.properties").Parse(properties)
	if err != nil {
		return fmt.Errorf("read server.properties: %w", err)
	}
	f, err := os.Create(path)
	if err != nil {
		return fmt.Errorf("write server.properties: %w", err)
	}
	return errors.Join(tmpl.Execute(f, s), f.Close())
}

// Broker is a single Kafka node on 127.0.0.1. It keeps its ports and data across restarts until
// Close. On Linux it is also killed if this process dies.
type Broker struct {
	install *Install
	dir     *localdev.Folder
	set     settings
	flags   []string // JVM flags

	zookeeper *child.Process // nil with KRaft

	mu struct {
		sync.Mutex
		process *child.Process
	}
}

// New starts a broker and returns when it answers. advertised is the host:port that clients are
// sent to, for a proxy in front of it; empty means the broker itself.
func New(ctx context.Context, install *Install, advertised string, opts ...Option) (*Broker, error) {
	dir, err := localdev.NewFolder("", "kafka")
	if err != nil {
		return nil, err
	}

	b := &Broker{install: install, dir: dir, set: settings{More: map[string]string{}}}
	for _, o := range opts {
		o(b)
	}

	err = b.prepare(advertised)
	if err == nil {
		err = b.Start(ctx)
	}
	if err != nil {
		err = fmt.Errorf("start Apache Kafka %s: %w\n%s", Selected(), err, b.logTail())
		return nil, errors.Join(err, b.Close())
	}
	return b, nil
}

// logTail returns the end of the log. Call it before Close.
func (b *Broker) logTail() []byte {
	const enough = 4 << 10
	text, err := os.ReadFile(b.LogPath())
	if err != nil {
		return nil // the broker never started
	}
	return text[max(0, len(text)-enough):]
}

func (b *Broker) prepare(advertised string) error {
	ports, err := localdev.FreePorts(2)
	if err != nil {
		return err
	}

	b.set.Port = ports[0]
	b.set.Controller = ports[1]
	b.set.Advertised = advertised
	b.set.Data = filepath.Join(b.dir.Path, "data")
	if err := b.set.assignListenerPorts(); err != nil {
		return err
	}
	if advertised == "" {
		b.set.Advertised = b.Direct()
	}

	b.set.ZooKeeper = withZooKeeper()
	b.set.Protocol = os.Getenv(EnvProtocol)
	if err := writeProperties(filepath.Join(b.dir.Path, "server.properties"), b.set); err != nil {
		return err
	}

	if b.set.ZooKeeper {
		return b.startZooKeeper()
	}
	if err := os.CopyFS(b.set.Data, os.DirFS(b.install.formatted())); err != nil {
		return fmt.Errorf("copy the formatted data folder: %w", err)
	}
	if b.set.ClusterID == "" {
		return nil
	}

	path := filepath.Join(b.set.Data, "meta.properties")
	meta, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return os.WriteFile(path, []byte(strings.Replace(string(meta), clusterID, b.set.ClusterID, 1)), 0o644)
}

func (s *settings) assignListenerPorts() error {
	for i := range s.Listeners {
		l := &s.Listeners[i]
		if l.Port == 0 {
			ports, err := localdev.FreePorts(1)
			if err != nil {
				return err
			}
			l.Port = ports[0]
		}
		if l.Advertised == "" {
			l.Advertised = l.Direct()
		}
	}
	return nil
}

// Start starts the broker again after Stop or Kill and returns when it answers.
func (b *Broker) Start(ctx context.Context) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.process != nil && b.mu.process.Running() {
		return fmt.Errorf("the broker runs already, as pid %d", b.mu.process.Pid())
	}

	ctx, cancel := context.WithTimeout(ctx, startLimit)
	defer cancel()
	log, err := b.openLog()
	if err != nil {
		return err
	}
	defer log.Close() // the child has its own copy

	flags := append([]string{"-Xms128m", "-Xmx512m", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20",
		"-Djava.awt.headless=true", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-Dorg.slf4j.simpleLogger.showDateTime=true"}, b.flags...)
	cmd := exec.Command(b.install.Java, append(flags,
		"-cp", b.install.ClassPath(), "kafka.Kafka", filepath.Join(b.dir.Path, "server.properties"))...)
	cmd.Stdout = log
	cmd.Stderr = log
	cmd.Dir = b.dir.Path
	b.mu.process, err = child.Start(cmd, nil, syscall.SIGKILL)
	if err != nil {
		return err
	}
	return b.waitLocked(ctx)
}

func (b *Broker) openLog() (*os.File, error) {
	log, err := os.OpenFile(b.LogPath(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, fmt.Errorf("open the log: %w", err)
	}
	return log, nil
}

// waitLocked waits until the broker has registered, after which topics can be created.
func (b *Broker) waitLocked(ctx context.Context) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(b.Direct()))
	if err != nil {
		return fmt.Errorf("make a client: %w", err)
	}
	defer client.Close()

	for {
		try, cancel := context.WithTimeout(ctx, 2*time.Second)
		meta, err := kadm.NewClient(client).BrokerMetadata(try)
		cancel()
		if err == nil && len(meta.Brokers) > 0 {
			return nil
		}

		select {
		case <-b.mu.process.Done():
			return fmt.Errorf("the broker ended before it answered: %v; its log is %s", b.mu.process.Err(), b.LogPath())
		case <-ctx.Done():
			return errors.Join(fmt.Errorf("the broker does not answer: %w", ctx.Err()), b.mu.process.Kill())
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// Stop shuts the broker down gracefully, and kills it after a minute.
func (b *Broker) Stop() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.process == nil {
		return nil
	}
	return b.mu.process.Stop(syscall.SIGTERM, stopLimit)
}

// Kill crashes the broker.
func (b *Broker) Kill() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.process == nil {
		return nil
	}
	return b.mu.process.Kill()
}

// Signal sends a signal, such as SIGSTOP or SIGCONT, to the broker.
func (b *Broker) Signal(sig os.Signal) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.process.Signal(sig)
}

// Close kills the broker and removes its data.
func (b *Broker) Close() error { return errors.Join(b.Kill(), b.killZooKeeper(), b.dir.Remove()) }

// Addr returns the advertised host:port.
func (b *Broker) Addr() string { return b.set.Advertised }

// Direct is the host:port that the broker listens on.
func (b *Broker) Direct() string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(b.set.Port)) }

// Listener returns the advertised and bound addresses of a listener added by With.
func (b *Broker) Listener(name string) (advertised, direct string, ok bool) {
	for _, l := range b.set.Listeners {
		if l.Name == name {
			return l.Advertised, l.Direct(), true
		}
	}
	return "", "", false
}

// LogPath returns the path of the log, which is appended to across restarts.
func (b *Broker) LogPath() string { return filepath.Join(b.dir.Path, "kafka.log") }
