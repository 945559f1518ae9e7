package kraft

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	"walrelay/internal/localdev/child"
)

// withZooKeeper reports whether the selected Kafka needs ZooKeeper. KRaft has no inter.broker.protocol.version.
func withZooKeeper() bool { return strings.HasPrefix(Selected(), "2.") || os.Getenv(EnvProtocol) != "" }

var errNeedsKRaft = errors.New("the harness starts several nodes only with KRaft")

// startZooKeeper starts the broker's ZooKeeper on the controller's port. The broker waits for it.
//
// ZooKeeper runs until Close. It refuses a broker that was killed until that broker's session has expired, after 18 s.
func (b *Broker) startZooKeeper() error {
	config := filepath.Join(b.dir.Path, "zookeeper.properties")
	text := fmt.Sprintf("dataDir=%s\nclientPortAddress=127.0.0.1\nclientPort=%d\nforceSync=no\npreAllocSize=1024\n",
		filepath.Join(b.dir.Path, "zookeeper"), b.set.Controller)
	if err := os.WriteFile(config, []byte(text), 0o644); err != nil {
		return fmt.Errorf("write zookeeper.properties: %w", err)
	}

	log, err := b.openLog()
	if err != nil {
		return err
	}
	defer log.Close() // the child has its own copy

	cmd := exec.Command(b.install.Java, "-Xms48m", "-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1",
		"-Dzookeeper.admin.enableServer=false", "-Dzookeeper.jmx.log4j.disable=true", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
		"-cp", b.install.ClassPath(), "org.apache.zookeeper.server.ZooKeeperServerMain", config)
	cmd.Stdout = log
	cmd.Stderr = log
	cmd.Dir = b.dir.Path
	b.zookeeper, err = child.Start(cmd, nil, syscall.SIGKILL)
	return err
}

func (b *Broker) killZooKeeper() error {
	if b.zookeeper == nil {
		return nil
	}
	return b.zookeeper.Kill()
}
