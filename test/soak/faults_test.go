package soak

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"syscall"
	"time"

	"walrelay/test/harness/kraft"
)

// fault disables a component, waits until events flow without it, and restores it.
type fault struct {
	name   string
	inject func(*soak) error
}

// faults are injected in this order, repeatedly.
var faults = []fault{
	{"switchover", (*soak).switchover},
	{"broker restart", func(s *soak) error { return s.restartBroker((*kraft.Broker).Stop) }},
	{"relay freeze", (*soak).freezeRelay},
	{"relay crash", func(s *soak) error { return s.restartRelay(syscall.SIGKILL) }},
	{"failover", (*soak).failover},
	{"broker crash", func(s *soak) error { return s.restartBroker((*kraft.Broker).Kill) }},
	{"relay restart", func(s *soak) error { return s.restartRelay(syscall.SIGTERM) }},
}

func (s *soak) awaitRoles() (primary, standby *node, err error) {
	err = s.await("Patroni has a synchronous standby", func(ctx context.Context) (err error) {
		primary, standby, err = s.roles(ctx)
		return err
	})
	return primary, standby, err
}

func (s *soak) switchover() error {
	primary, standby, err := s.awaitRoles()
	if err != nil {
		return err
	}

	return s.await(standby.Name+" is promoted", func(ctx context.Context) error {
		if standby.is(ctx, "primary") == nil { // a slow switchover outlasts its request
			return nil
		}
		_, err := request(ctx, http.MethodPost, primary.API+"/switchover", fmt.Sprintf(`{"leader": %q, "candidate": %q}`, primary.Name, standby.Name))
		return err
	})
}

func (s *soak) failover() error {
	primary, standby, err := s.awaitRoles()
	if err != nil {
		return err
	}
	return errors.Join(
		primary.halt(syscall.SIGKILL),
		s.await(standby.Name+" is promoted", func(ctx context.Context) error { return standby.is(ctx, "primary") }),
		s.awaitDelivery(),
		primary.agent.start(),
	)
}

// restartBroker restarts the brokers in rotation.
func (s *soak) restartBroker(stop func(*kraft.Broker) error) error {
	b := s.brokers[s.brokerRestarts%len(s.brokers)]
	s.brokerRestarts++
	return errors.Join(stop(b), s.awaitDelivery(), b.Start(s.t.Context()))
}

// freezeRelay suspends the long-lived relay until the other has taken over all pipelines.
func (s *soak) freezeRelay() error {
	return errors.Join(s.longLived.Signal(syscall.SIGSTOP), s.awaitStreaming(s.restarted), s.awaitDelivery(), s.longLived.Signal(syscall.SIGCONT))
}

func (s *soak) restartRelay(sig syscall.Signal) error {
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	if n, _ := s.streams(ctx, s.restarted); n == 0 { // restarting a standby would test nothing
		if err := s.freezeRelay(); err != nil {
			return err
		}
	}

	err := s.restarted.Stop(sig, time.Minute)
	if err == nil && sig == syscall.SIGTERM {
		err = s.restarted.Err()
	}
	return errors.Join(err, s.awaitStreaming(s.longLived), s.awaitDelivery(), s.sampleResources(), s.restarted.start())
}

// awaitRecovery waits until the whole system is healthy. It reports and restarts processes that
// have exited, so that the rest of the run remains useful.
func (s *soak) awaitRecovery() error {
	var errs []error
	for _, p := range []*process{s.longLived.process, s.restarted.process, s.nodes[0].agent, s.nodes[1].agent} {
		if !p.Running() {
			errs = append(errs, fmt.Errorf("%s exited unexpectedly: %v", p.name, p.Err()), p.start())
		}
	}

	for i, b := range s.brokers {
		if !b.Running() {
			errs = append(errs, fmt.Errorf("broker %d exited unexpectedly", i+1), b.Start(s.t.Context()))
		}
	}

	return errors.Join(append(errs,
		s.await("Patroni is healthy", s.patroniHealthy),
		s.await("all Kafka replicas are in sync", s.kafkaHealthy),
		s.awaitStreaming(s.longLived, s.restarted),
		s.awaitDelivery(),
	)...)
}
