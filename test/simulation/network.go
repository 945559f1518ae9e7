package simulation

import (
	"errors"
	"slices"
	"strings"
	"time"

	"walrelay/test/pgfake/memnet"
)

// admit rejects new connections from killed or disconnected relays.
func (w *world) admit(l *memnet.Link) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch host := hostOf(l.From); {
	case w.banned[host]:
		return errors.New("the process is dead")
	case w.unplugged[host] && l.To == postgresAddress:
		return errors.New("no route to PostgreSQL")
	case w.isolated[route{from: host, to: l.To}] > 0:
		return errors.New("no route to the broker")
	}
	return nil
}

func hostOf(address string) string { return address[:strings.LastIndexByte(address, ':')] }

func (w *world) ban(host string) {
	w.mu.Lock()
	w.banned[host] = true
	w.mu.Unlock()

	for _, n := range []*memnet.Network{w.postgresNet, w.kafkaNet} {
		for _, l := range n.Links() {
			if hostOf(l.From) == host {
				l.Reset()
			}
		}
	}
}

// cancelCuts disarms the connection cuts that have not triggered.
func (w *world) cancelCuts() {
	for _, l := range append(w.postgresLinks(""), w.kafkaLinks(-1)...) {
		l.CutAfter(memnet.ToServer, -1)
		l.CutAfter(memnet.ToClient, -1)
	}
}

// host returns the address of replica n's process, or "" if none is running.
func (w *world) host(n int) string {
	if p := w.replicas[n%len(w.replicas)].process(); p != nil {
		return p.host
	}
	return ""
}

func (w *world) endProcess(n int, down time.Duration, how func(*process)) {
	if p := w.replicas[n%len(w.replicas)].process(); p != nil {
		p.down.Store(int64(down))
		how(p)
	}
}

// postgresLinks returns a host's connections to PostgreSQL, or all if host is empty.
func (w *world) postgresLinks(host string) []*memnet.Link {
	var links []*memnet.Link
	for _, l := range w.postgresNet.Links() {
		if host == "" || hostOf(l.From) == host {
			links = append(links, l)
		}
	}
	return links
}

// kafkaLinks returns the connections to a broker, or all if broker is negative.
func (w *world) kafkaLinks(broker int) []*memnet.Link {
	var links []*memnet.Link
	for _, l := range w.kafkaNet.Links() {
		if broker < 0 || l.To == brokerAddress(broker) {
			links = append(links, l)
		}
	}
	return links
}

func (w *world) kafkaDelay(d time.Duration) {
	w.kafkaNet.SetLatency(d)
	for _, l := range w.kafkaLinks(-1) {
		l.SetLatency(d)
	}
}

// brokers takes a broker, or all, off the network, or brings it back.
func (w *world) brokers(n int, up bool) {
	for i, l := range w.ports {
		if n < 0 || i == n%len(w.ports) {
			l.Refuse(!up)
			if !up {
				for _, link := range w.kafkaLinks(i) {
					link.Reset()
				}
			}
		}
	}
}

// lead assigns the partition leaders, starting with the given broker.
//
// Without the synctests build tag that broker leads every partition: kgo holds a mutex while it
// requests a producer id, and a second broker's connection waiting for it stops virtual time.
func (w *world) lead(broker int) error {
	if w.plan.Setup.Brokers == 1 {
		return nil
	}

	w.leader = broker % w.plan.Setup.Brokers
	for i, topic := range slices.Concat(w.topics, w.plan.Setup.tenantTopics()) {
		for p := range w.plan.Setup.Partitions {
			leader := w.leader
			if durableMutexes {
				leader = (leader + i + p) % w.plan.Setup.Brokers
			}
			if err := w.kafka.MoveTopicPartition(topic, int32(p), int32(leader)); err != nil {
				return err
			}
		}
	}
	return nil
}
