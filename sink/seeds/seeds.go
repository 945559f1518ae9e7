// Package seeds keeps a franz-go client away from bootstrap addresses that hang. Users may not rely on this package.
//
// franz-go sends every few lookups to one of those addresses, even while it knows working brokers, and waits ten seconds
// for each. A Selector therefore probes all addresses when one keeps the client waiting. If others respond, it removes
// that address from the client's list until a later probe gets a response from it.
package seeds

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"
	"github.com/twmb/franz-go/pkg/sasl"
)

// Selector chooses the bootstrap addresses of one client at a time. It is safe for concurrent use.
type Selector struct {
	addresses []string
	connect   []kgo.Opt // for probes; it lacks the hooks, which may expect one client at a time
	log       *slog.Logger
	tolerance time.Duration

	suspicion chan struct{} // requests a probe
	compared  chan struct{}
	reported  []string // the addresses that were logged as hanging; belongs to Run
	agreed    bool     // all addresses have reported one cluster; belongs to Run

	mu struct {
		sync.Mutex
		client *kgo.Client
		inUse  map[string]usage // by address; never empty

		handshakes map[net.Conn]func() bool // the function keeps the connection open if its address is left out
		requests   map[int32]*time.Timer    // of the unanswered requests, by node id
	}
}

// usage is the period in which an address is on the client's list.
type usage struct {
	ctx context.Context
	end context.CancelFunc
}

// New returns a selector with the addresses and credentials of model, which may be closed.
func New(model *kgo.Client, log *slog.Logger) *Selector {
	s := &Selector{
		addresses: model.OptValue(kgo.SeedBrokers).([]string),
		connect: []kgo.Opt{
			kgo.Dialer(model.OptValue(kgo.Dialer).(dialFunc)),
			kgo.SASL(model.OptValue(kgo.SASL).([]sasl.Mechanism)...),
			kgo.MaxVersions(model.OptValue(kgo.MaxVersions).(*kversion.Versions)),
			kgo.ClientID(model.OptValue(kgo.ClientID).(string)),
			kgo.DisableClientMetrics(),
		},
		log:       log,
		tolerance: tolerance,
		suspicion: make(chan struct{}, 1),
		compared:  make(chan struct{}),
	}
	s.mu.inUse = make(map[string]usage)
	s.mu.handshakes = make(map[net.Conn]func() bool)
	s.mu.requests = make(map[int32]*time.Timer)
	s.leaveOut(nil)
	return s
}

// NewClient returns a client for a command, with a selector that ends when the client is closed. connect has the
// addresses and credentials. Unless an address is slow, the selector opens no connection.
func NewClient(connect []kgo.Opt, opts ...kgo.Opt) (*kgo.Client, error) {
	model, err := kgo.NewClient(connect...)
	if err != nil {
		return nil, err
	}
	model.Close()

	s := New(model, slog.New(slog.DiscardHandler))
	s.tolerance = grace // the command has already waited when a probe begins
	client, err := kgo.NewClient(slices.Concat(connect, opts, s.Options(model.OptValue(kgo.Dialer).(dialFunc)))...)
	if err != nil {
		return nil, err
	}

	s.Attach(client)
	go func() { _ = s.Run(client.Context()) }() // the relay and doctor report two clusters
	return client, nil
}

// Ping is client.Ping, which fails if a selector changes the list of addresses meanwhile, and is then repeated.
func Ping(ctx context.Context, client *kgo.Client) error {
	for {
		before := len(client.SeedBrokers())
		if err := client.Ping(ctx); err == nil || len(client.SeedBrokers()) == before {
			return err
		}
	}
}

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// Options returns the options of a client that connects with dial, and that is then passed to Attach.
func (s *Selector) Options(dial dialFunc) []kgo.Opt {
	if len(s.addresses) < 2 {
		return []kgo.Opt{kgo.Dialer(dial)}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	return []kgo.Opt{kgo.SeedBrokers(s.listLocked()...), kgo.Dialer(s.watch(dial)), kgo.WithHooks(hooks{s})}
}

// Attach gives the chosen addresses to a new client, now and whenever they change.
func (s *Selector) Attach(client *kgo.Client) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.mu.client = client
	if list := s.listLocked(); !slices.Equal(list, client.OptValue(kgo.SeedBrokers).([]string)) {
		_ = client.UpdateSeedBrokers(list...) // the model has parsed them
	}
}

// leaveOut chooses all addresses except those that hang.
func (s *Selector) leaveOut(hanging []string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	before := s.listLocked()
	for _, address := range s.addresses {
		u, used := s.mu.inUse[address]
		switch hangs := slices.Contains(hanging, address); {
		case hangs && used:
			delete(s.mu.inUse, address)
			defer u.end() // after the update, so that the interrupted requests are retried elsewhere
		case !hangs && !used:
			u.ctx, u.end = context.WithCancel(context.Background())
			s.mu.inUse[address] = u
		}
	}

	// An update also closes the connections to the other addresses, so it must not be made needlessly.
	if list := s.listLocked(); s.mu.client != nil && !slices.Equal(list, before) {
		_ = s.mu.client.UpdateSeedBrokers(list...)
		s.mu.client.ForceMetadataRefresh() // ends the requests to a broker that the cluster has removed
	}
}

func (s *Selector) listLocked() []string {
	return slices.DeleteFunc(slices.Clone(s.addresses), func(address string) bool { return s.mu.inUse[address].ctx == nil })
}
