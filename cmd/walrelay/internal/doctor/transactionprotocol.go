package doctor

import (
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"
)

const (
	transactionVersion = "transaction.version"

	// markerRisk is described under "Older transaction protocols" in the manual.
	markerRisk = "without transaction.version=2 and Kafka 4.2, a request that is delayed between brokers can lose or duplicate events"
)

// transactionProtocol tells whether the brokers reject a late transaction marker. Each field is true only if all brokers confirm it.
type transactionProtocol struct {
	supported     bool // transaction.version=2
	enabled       bool
	checksMarkers bool // KIP-1228
}

func (p transactionProtocol) safe() bool { return p.enabled && p.checksMarkers }

func (p transactionProtocol) upgradable() bool { return p.supported && !p.enabled }

// readTransactionProtocol asks every broker, because they differ during an upgrade.
func (c *cluster) readTransactionProtocol(ctx context.Context) transactionProtocol {
	if c.unreachable > 0 {
		return transactionProtocol{} // checkBrokers has reported them, and waited for those that hang
	}

	each := make([]transactionProtocol, len(c.brokers))
	var group errgroup.Group
	for i, b := range c.brokers {
		group.Go(func() error {
			resp, err := c.apiVersions(ctx, int(b.NodeID))
			if err == nil {
				each[i] = protocolOf(resp)
			}
			return err
		})
	}
	if group.Wait() != nil {
		return transactionProtocol{}
	}

	all := transactionProtocol{supported: true, enabled: true, checksMarkers: true}
	for _, p := range each {
		all.supported = all.supported && p.supported
		all.enabled = all.enabled && p.enabled
		all.checksMarkers = all.checksMarkers && p.checksMarkers
	}
	return all
}

func protocolOf(resp *kmsg.ApiVersionsResponse) transactionProtocol {
	return transactionProtocol{
		supported: slices.ContainsFunc(resp.SupportedFeatures, func(f kmsg.ApiVersionsResponseSupportedFeature) bool {
			return f.Name == transactionVersion && f.MaxVersion >= 2
		}),
		enabled: slices.ContainsFunc(resp.FinalizedFeatures, func(f kmsg.ApiVersionsResponseFinalizedFeature) bool {
			return f.Name == transactionVersion && f.MaxVersionLevel >= 2
		}),
		checksMarkers: slices.ContainsFunc(resp.ApiKeys, func(k kmsg.ApiVersionsResponseApiKey) bool {
			return k.ApiKey == kmsg.WriteTxnMarkers.Int16() && k.MaxVersion >= 2
		}),
	}
}
