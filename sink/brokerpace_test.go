package sink

import (
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestPacingLastsOnlyIfItHelps(t *testing.T) {
	const service = 10 * ms
	small := kgo.BrokerE2E{BytesWritten: 100, TimeToRead: requestsInFlight * service}
	bulk := kgo.BrokerE2E{BytesWritten: bulkBytes, TimeToRead: requestsInFlight * service}
	fast := kgo.BrokerE2E{BytesWritten: 100, TimeToRead: service}
	failed := kgo.BrokerE2E{BytesWritten: 100, TimeToRead: service, ReadErr: io.EOF}

	for name, c := range map[string]struct {
		saturated, next kgo.BrokerE2E
		want            time.Duration
	}{
		"a faster response":  {saturated: small, next: fast, want: paceMemory},
		"no faster response": {saturated: small, next: small, want: paceTrial * service},
		"a fast failure":     {saturated: small, next: failed, want: paceTrial * service},
		"only failures":      {saturated: failed, next: fast},
		"large requests":     {saturated: bulk, next: fast},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFlusher(&Producer{})
				b := f.brokerLocked(0)
				for range paceSamples + 1 {
					time.Sleep(service)
					b.pending = requestsInFlight
					f.OnBrokerE2E(kgo.BrokerMetadata{}, int16(kmsg.Produce), c.saturated)
				}
				f.OnBrokerE2E(kgo.BrokerMetadata{}, int16(kmsg.Produce), c.next)

				var got time.Duration
				for got < time.Hour && b.paced(time.Now().Add(got)) {
					got += service
				}
				if got != c.want {
					t.Errorf("the broker is paced for %v, want %v", got, c.want)
				}
			})
		})
	}
}
