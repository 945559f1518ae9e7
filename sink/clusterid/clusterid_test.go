package clusterid

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestOf(t *testing.T) {
	for reported, want := range map[string]string{
		"MkU3OEVBNTcwNTJENDM2Qk": "MkU3OEVBNTcwNTJENDM2Qk",
		"redpanda.orders":        "redpanda.orders",
		"redpanda.initializing":  "",
	} {
		if got := Of(&kmsg.MetadataResponse{ClusterID: &reported}); got != want {
			t.Errorf("the id %q gives %q, want %q", reported, got, want)
		}
	}
}
