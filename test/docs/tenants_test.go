package docs

import (
	"regexp"
	"strings"
	"testing"

	"walrelay/config"
	"walrelay/outbox"
	"walrelay/router"
)

func TestTenantsRecipeSeparatesTopics(t *testing.T) {
	exported := regexp.MustCompile(`export (OUTBOX_TABLES=.*)`).FindStringSubmatch(read(t, "docs/advanced/tenants.md"))[1]
	recipe := config.Pipeline{Environ: strings.Fields(strings.ReplaceAll(exported, "'", "") + " DATABASE_URL=postgres://db/shop KAFKA_BROKERS=kafka:9092")}
	tenant, err := recipe.ForTable(outbox.Table{Schema: "tenant_7", Name: "outbox"}, "slot", "publication")
	if err != nil {
		t.Fatal(err)
	}

	r, err := router.New(tenant.Config.Router, "shop")
	if err != nil {
		t.Fatal(err)
	}

	for topic, allowed := range map[string]bool{"": true, "tenant_7.audit": true, "tenant_8.order": false, "tenant_70.order": false} {
		ev := outbox.Event{AggregateType: []byte("Order"), EventType: []byte("Created")}
		if topic != "" {
			ev.Topic = []byte(topic)
		}
		if err := r.Route(&ev, &router.Record{}); (err == nil) != allowed {
			t.Errorf("a row with the topic %q: %v", topic, err)
		}
	}
}
