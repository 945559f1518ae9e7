package config

import (
	"reflect"
	"testing"

	"walrelay/relay"
)

func TestDefaultOptionsMatchTheCommand(t *testing.T) {
	t.Setenv("RELAY_MODE", "polling") // the process environment must be ignored
	cfg, _, err := Load([]string{"KAFKA_BROKERS=k:9092"}, "DATABASE_URL")
	if err != nil {
		t.Fatal(err)
	}

	got, want := relay.DefaultOptions(), cfg.RelayOptions()
	got.Database = want.Database
	got.Kafka.Brokers = want.Kafka.Brokers
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v\nwant %+v", got, want)
	}
}
