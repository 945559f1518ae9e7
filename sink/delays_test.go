package sink

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/sink/registry"
	"walrelay/sink/topicdelay"
)

func TestDeniedSubjectDiffersFromAFailedRegistry(t *testing.T) {
	for name, c := range map[string]struct {
		status   int
		subjects string // that fail
		want     bool
	}{
		"one subject":         {http.StatusForbidden, "invoices", true},
		"revoked credentials": {http.StatusForbidden, "", false},
		"outage":              {http.StatusServiceUnavailable, "", false},
	} {
		var failing atomic.Bool
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if failing.Load() && strings.Contains(r.URL.Path, c.subjects) {
				http.Error(w, "{}", c.status)
				return
			}
			fmt.Fprint(w, `{"subject": "s", "version": 1, "id": 1, "schemaType": "JSON", "schema": "{}"}`)
		}))
		t.Cleanup(server.Close)

		r := openRegistry(t, registry.Config{URL: server.URL})
		if err := checkTopic(t, r, "orders"); err != nil {
			t.Fatal(err)
		}

		failing.Store(true)
		if err := checkTopic(t, r, "invoices"); err == nil || r.DeniesOnlySome(t.Context(), err) != c.want {
			t.Errorf("%s: want %t for %v", name, c.want, err)
		}
	}
}

func TestOfflinePartitionIsADelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k, p := startWithoutCreating(t)
		k.create(t, "invoices", 2, nil)
		observe := func() []topicdelay.Delay {
			for range 7 {
				time.Sleep(time.Second)
				if _, err := p.UnavailablePartitions(t.Context(), []string{"invoices"}); err != nil {
					t.Fatal(err)
				}
			}
			return p.Delays()
		}

		fault := k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Metadata}, Topic: "invoices", Partitions: []int32{1}, Err: kerr.LeaderNotAvailable, Count: -1})
		if got, want := fmt.Sprint(topicdelay.Group(observe())), "[a partition is unavailable in topic invoices: partition 1 has no leader]"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
		fault.Remove()
		if delays := observe(); len(delays) > 0 {
			t.Errorf("after the outage: %v", delays)
		}
	})
}
