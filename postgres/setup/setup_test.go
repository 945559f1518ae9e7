package setup

import (
	"errors"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/outbox"
	"walrelay/router"
)

func TestExpandedValueIsLimited(t *testing.T) {
	// About 100 kB of JSON, most of which are names that Avro and Protobuf omit.
	payload := `{"a":[{"` + strings.Repeat("n", 1000) + `":1}` + strings.Repeat(",{}", 100) + "]}"

	for _, encoded := range []bool{false, true} {
		_, r, err := Routed(Settings{
			Database: "postgres://localhost/shop", Outbox: outbox.Config{Table: "outbox"}, RowLimit: 4096, Encoded: encoded,
			Router: router.Config{Topic: "orders", Format: "debezium", ValueConverter: "json", ExpandJSON: "true"},
		})
		if err != nil {
			t.Fatal(err)
		}

		err = r.Route(&outbox.Event{Payload: []byte(payload), PayloadType: pgtype.JSONOID}, new(router.Record))
		rejected, ok := errors.AsType[*router.ExpansionError](err)
		if encoded != (err == nil) || (!encoded && (!ok || *rejected != router.ExpansionError{Topic: "orders", Limit: 4096})) {
			t.Errorf("encoded %t: error %v", encoded, err)
		}
	}
}
