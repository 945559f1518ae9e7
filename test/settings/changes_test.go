package settings

import (
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"walrelay/postgres/state"
)

// unstored lists the settings on whose values nothing stored depends, besides those with a Reason.
const unstored = `
	RELAY_POISON_SCOPE OUTBOX_RETENTION RELAY_SWEEP_INTERVAL RELAY_MEMORY_LIMIT RELAY_SHUTDOWN_TIMEOUT
	OUTBOX_COLUMN_PAYLOAD OUTBOX_COLUMN_HEADERS OUTBOX_COLUMN_CREATED_AT OUTBOX_COLUMN_ATTEMPTS OUTBOX_COLUMN_ERROR
	OUTBOX_PUBLISHED REPLICATION_STATUS_INTERVAL REPLICATION_MAX_RETAINED_WAL REPLICATION_RETRY_INTERVAL
	POLLING_INTERVAL POLLING_BATCH_ROWS POLLING_BATCH_BYTES POLLING_NOTIFY
	ROUTER_TOPIC_ALLOW ROUTER_HEADERS ROUTER_PARTITION ROUTER_TIMESTAMP ROUTER_SOURCE ROUTER_VALUE_CONVERTER
	ROUTER_HEADER_CONVERTER ROUTER_ENVELOPE ROUTER_EXPAND_JSON ROUTER_TOMBSTONE_ON_EMPTY ROUTER_ENVELOPE_NAMESPACE ROUTER_BINARY_HANDLING
	ROUTER_DECIMAL_HANDLING ROUTER_TIME_PRECISION ROUTER_LEGACY_ENCODING
	ROUTER_SCHEMA_CHECK ROUTER_SCHEMA_SUBJECT ROUTER_SCHEMA_RECORD ROUTER_SCHEMA_VERSION ROUTER_SCHEMA_REFRESH
	KAFKA_COMPRESSION KAFKA_LINGER KAFKA_MAX_MESSAGE_BYTES KAFKA_MAX_REQUEST_BYTES KAFKA_TOPIC_CREATE
	KAFKA_TRANSACTION_INTERVAL KAFKA_PARTITION_WAIT KAFKA_UNKNOWN_TOPIC_WAIT RELAY_PIPELINES REPLICATION_SLOT_BUDGET RELAY_CONNECTION_BUDGET
	RELAY_POOL_WORKERS`

func isStored(name string) bool {
	return slices.ContainsFunc(AllStored(), func(s Stored) bool { return s.Name == name })
}

func TestEverySettingIsStoredOrNot(t *testing.T) {
	for _, s := range table {
		excused := s.Reason != "" && s.Name != "KAFKA_BROKERS" // the addresses are not stored, but their cluster's id is
		if isStored(s.Name) == (excused || slices.Contains(strings.Fields(unstored), s.Name)) {
			t.Errorf("list %s either in AllStored, with the outcome of a change, or in unstored", s.Name)
		}
	}
	for _, name := range strings.Fields(unstored) {
		Named(name)
	}
}

func TestSettingsInTheStateTableAreListed(t *testing.T) {
	for _, field := range reflect.VisibleFields(reflect.TypeFor[state.Settings]()) {
		if _, forGate := reflect.TypeFor[state.Leaders]().FieldByName(field.Name); field.Anonymous || forGate { // TestStories covers those
			continue
		}

		key, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		switch key {
		case "database": // stored as the default of ROUTER_SERVICE
			key = "service"
		case "since", "changed": // the times at which RELAY_AFTER_PUBLISH changed
			key = "after_publish"
		case "mark_column":
			key = "published_at"
		}

		suffix := "_" + strings.ToUpper(key)
		if !slices.ContainsFunc(AllStored(), func(s Stored) bool { return strings.HasSuffix(s.Name, suffix) }) {
			t.Errorf("walrelay_state stores %s, but AllStored has no setting that ends in %s", field.Name, suffix)
		}
	}
}

func TestManualListsTheStoredSettings(t *testing.T) {
	page, err := os.ReadFile("../../docs/reference/configuration.md")
	if err != nil {
		t.Fatal(err)
	}

	_, section, _ := strings.Cut(string(page), "\n## Changing a setting\n")
	section, _, _ = strings.Cut(section, "\n## ")
	for _, s := range AllStored() {
		for _, outcome := range s.Outcomes {
			if !slices.ContainsFunc(strings.Split(section, "\n"), func(row string) bool {
				return strings.Contains(row, "`"+Named(s.Name).Name+"`") && strings.Contains(strings.ToLower(row), string(outcome))
			}) {
				t.Errorf("docs/reference/configuration.md does not say when a change of %s is %s", s.Name, outcome)
			}
		}
	}
}
