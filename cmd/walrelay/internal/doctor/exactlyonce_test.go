package doctor

import (
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

func TestTransactionProtocol(t *testing.T) {
	for name, test := range map[string]struct {
		versions    *kversion.Versions
		downgraded  bool // to transaction.version=1
		risk, warns bool
	}{
		"Kafka 2.8":               {versions: kversion.V2_8_0(), risk: true},
		"Kafka 3.9":               {versions: kversion.V3_9_0(), risk: true},
		"Kafka 4.1":               {versions: kversion.V4_1_0(), risk: true},
		"Kafka 4.1 and version 1": {versions: kversion.V4_1_0(), downgraded: true, warns: true},
		"Kafka 4.2":               {versions: kversion.V4_2_0()},
		"Kafka 4.2 and version 1": {versions: kversion.V4_2_0(), downgraded: true, warns: true},
	} {
		t.Run(name, func(t *testing.T) {
			brokers, err := kfake.NewCluster(kfake.NumBrokers(2), kfake.MaxVersions(test.versions))
			if err != nil {
				t.Fatal(err)
			}
			defer brokers.Close()

			var findings []Finding
			c := &checker{shared: new(shared), found: func(f Finding) { findings = append(findings, f) }}
			c.cfg.Kafka.Brokers = brokers.ListenAddrs()
			defer c.shared.close()

			kafka := c.connectKafka(t.Context())
			if test.downgraded {
				req := kmsg.NewPtrUpdateFeaturesRequest()
				req.FeatureUpdates = []kmsg.UpdateFeaturesRequestFeatureUpdate{{Feature: "transaction.version", MaxVersionLevel: 1, UpgradeType: 2}}
				if resp, err := req.RequestWith(t.Context(), kafka.client); err != nil || resp.ErrorCode != 0 {
					t.Fatal(err, kerr.ErrorForCode(resp.ErrorCode))
				}
			}
			kafka.checkExactlyOnce(t.Context())

			risk := slices.ContainsFunc(findings, func(f Finding) bool { return f.Status == OK && strings.Contains(f.Text, "can lose") })
			warns := slices.ContainsFunc(findings, func(f Finding) bool {
				return f.Status == Warn && len(f.Fix) == 1 && strings.HasSuffix(f.Fix[0].Text, "upgrade --feature transaction.version=2")
			})
			if risk != test.risk || warns != test.warns {
				t.Errorf("the ok line has the risk: %t, and there is a warning: %t, in %+v", risk, warns, findings)
			}
		})
	}
}

// Each request to a broker that hangs would take requestTimeout.
func TestUnreachableBrokerIsNotAskedForItsProtocol(t *testing.T) {
	brokers, err := kfake.NewCluster(kfake.NumBrokers(2))
	if err != nil {
		t.Fatal(err)
	}
	defer brokers.Close()

	var requests atomic.Int64
	brokers.ControlKey(kmsg.ApiVersions.Int16(), func(kmsg.Request) (kmsg.Response, error, bool) {
		brokers.KeepControl()
		if brokers.CurrentNode() == 0 {
			return nil, nil, false
		}
		requests.Add(1)
		return nil, errors.New("the broker is down"), true
	})

	c := &checker{shared: new(shared), found: func(Finding) {}}
	c.cfg.Kafka.Brokers = brokers.ListenAddrs()[:1]
	defer c.shared.close()

	kafka := c.connectKafka(t.Context())
	before := requests.Load()
	if protocol := kafka.readTransactionProtocol(t.Context()); protocol.safe() || requests.Load() != before {
		t.Errorf("got %+v after %d further requests", protocol, requests.Load()-before)
	}
}
