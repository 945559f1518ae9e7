package config

import (
	"fmt"
	"strings"
	"testing"
)

func TestRegistryConflictsWithStructuredCloudEvents(t *testing.T) {
	for format, conflict := range map[string]bool{"native": false, "cloudevents": false, "cloudevents-json": true} {
		_, _, err := Load([]string{"ROUTER_SCHEMA_REGISTRY_URL=http://registry:8081", "ROUTER_FORMAT=" + format}, "DATABASE_URL", "KAFKA_BROKERS")
		if (err != nil) != conflict || conflict && !strings.Contains(fmt.Sprint(err), "cannot be combined") {
			t.Errorf("%s: %v", format, err)
		}
	}
}
