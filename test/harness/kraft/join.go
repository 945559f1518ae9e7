package kraft

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"

	"walrelay/internal/localdev"
)

// Join starts a further broker with the given node id, whose controller is b. The cluster keeps
// working if that broker is killed. The caller must close it.
func (b *Broker) Join(ctx context.Context, id int, opts ...Option) (*Broker, error) {
	dir, err := localdev.NewFolder("", "kafka")
	if err != nil {
		return nil, err
	}

	node := &Broker{install: b.install, dir: dir, set: settings{Controller: b.set.Controller, Data: filepath.Join(dir.Path, "data"),
		More: map[string]string{"process.roles": "broker", "node.id": strconv.Itoa(id)}}}
	for _, o := range opts {
		o(node)
	}

	err = node.formatAsBroker(ctx)
	if err == nil {
		err = node.Start(ctx)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("start broker %d: %w\n%s", id, err, node.logTail()), node.Close())
	}
	return node, nil
}

// formatAsBroker chooses the ports of a node that has no controller listener, and formats its data.
func (b *Broker) formatAsBroker(ctx context.Context) error {
	ports, err := localdev.FreePorts(1 + len(b.set.Listeners))
	if err != nil {
		return err
	}

	b.set.Port = ports[0]
	b.set.Advertised = b.Direct()
	listeners := []string{"PLAINTEXT://" + b.Direct()}
	for i := range b.set.Listeners {
		l := &b.set.Listeners[i]
		l.Port = ports[1+i]
		l.Advertised = l.Direct()
		listeners = append(listeners, l.Name+"://"+l.Direct())
	}
	b.set.More["listeners"] = strings.Join(listeners, ",")
	return formatNode(ctx, b.install.Install, b.dir.Path, b.set)
}
