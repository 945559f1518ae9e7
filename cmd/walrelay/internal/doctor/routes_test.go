package doctor

import (
	"slices"
	"testing"

	"walrelay/relay"
	"walrelay/router"
)

func TestExampleTopicIsAllowed(t *testing.T) {
	for allow, want := range map[string][]string{"": {"shop.order.created"}, "shop.order.*": {"shop.order.created"}, "shop.invoice.*": nil} {
		cfg := relay.DefaultOptions().Router
		cfg.TopicAllow = allow
		r, err := router.New(cfg, "shop")
		if err != nil {
			t.Fatal(err)
		}
		if got := guess(r).topics; !slices.Equal(got, want) {
			t.Errorf("with ROUTER_TOPIC_ALLOW=%s, doctor tests %q, want %q", allow, got, want)
		}
	}
}
