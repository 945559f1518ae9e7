package kraft

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sync/errgroup"

	"walrelay/internal/localdev"
)

// NewCluster starts n nodes, each both broker and controller. Every topic has n replicas, of which
// a majority must be in sync. The caller must close the nodes.
func NewCluster(ctx context.Context, install *Install, n int, opts ...Option) (_ []*Broker, err error) {
	ports, err := localdev.FreePorts(2 * n)
	if err != nil {
		return nil, err
	}

	var voters []string
	for i, port := range ports[n:] {
		voters = append(voters, fmt.Sprintf("%d@127.0.0.1:%d", i+1, port))
	}

	var nodes []*Broker
	defer func() {
		if err != nil {
			for _, b := range nodes {
				err = errors.Join(fmt.Errorf("%w\n%s", err, b.logTail()), b.Close())
			}
		}
	}()

	all := strconv.Itoa(n)
	majority := strconv.Itoa(n/2 + 1)
	for i := range n {
		dir, err := localdev.NewFolder("", "kafka")
		if err != nil {
			return nil, err
		}

		b := &Broker{install: install, dir: dir, set: settings{Port: ports[i], Controller: ports[n+i], Data: filepath.Join(dir.Path, "data")}}
		nodes = append(nodes, b)
		b.set.Advertised = b.Direct()
		b.set.More = map[string]string{ // these override the template's single-node values
			"node.id":                                  strconv.Itoa(i + 1),
			"controller.quorum.voters":                 strings.Join(voters, ","),
			"default.replication.factor":               all,
			"offsets.topic.replication.factor":         all,
			"transaction.state.log.replication.factor": all,
			"min.insync.replicas":                      majority,
			"transaction.state.log.min.isr":            majority,
		}

		for _, o := range opts {
			o(b)
		}
		if err := b.set.assignListenerPorts(); err != nil {
			return nil, err
		}
		if err := formatNode(ctx, install.Install, dir.Path, b.set); err != nil {
			return nil, err
		}
	}

	var group errgroup.Group // no node answers until a majority is running
	for _, b := range nodes {
		group.Go(func() error { return b.Start(ctx) })
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	return nodes, nil
}

// SharedMachine suits a cluster on a small, busy machine. It saves CPU time, and its timeouts prevent spurious elections.
func SharedMachine() Option {
	return func(b *Broker) {
		ShortLived()(b)
		maps.Copy(b.set.More, map[string]string{
			"controller.quorum.fetch.timeout.ms":      "8000",
			"controller.quorum.election.timeout.ms":   "3000",
			"controller.quorum.request.timeout.ms":    "5000",
			"initial.broker.registration.timeout.ms":  "300000",
			"broker.session.timeout.ms":               "12000",
			"broker.heartbeat.interval.ms":            "2000",
			"log.retention.check.interval.ms":         "300000",
			"leader.imbalance.check.interval.seconds": "60",
			"num.io.threads":                          "2",
			"num.network.threads":                     "1",
		})
	}
}

// Running reports whether the broker's process is alive.
func (b *Broker) Running() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.process != nil && b.mu.process.Running()
}
