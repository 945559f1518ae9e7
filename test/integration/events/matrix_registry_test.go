package events

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/twmb/franz-go/pkg/sr"

	"walrelay/test/harness"
)

var payloadSchemas = map[string]sr.Schema{
	"registry": {Type: sr.TypeJSON, Schema: `{"$schema": "http://json-schema.org/draft-07/schema#", "type": "object", "required": ["n"]}`},
	"avro": {Type: sr.TypeAvro, Schema: `{"type": "record", "name": "shop.OrderCreated",
		"fields": [{"name": "n", "type": "long"}, {"name": "note", "type": ["null", "string"]}]}`},
	"protobuf": {Type: sr.TypeProtobuf, Schema: `syntax = "proto3"; package shop; message OrderCreated { int64 n = 1; string note = 2; }`},
}

// registrar registers a schema under a subject and returns the registry's URL and the id.
type registrar func(t *testing.T, subject string, schema sr.Schema) (url string, id uint32)

func TestMatrixWithApicurio(t *testing.T) {
	harness.Only(t, harness.Apicurio)
	apicurio := harness.StartApicurio(t)
	register := func(t *testing.T, subject string, schema sr.Schema) (string, uint32) {
		return apicurio.URL, uint32(apicurio.RegisterSchema(t, subject, schema))
	}

	for _, p := range plans() {
		if p.choice[registry] != "plain" {
			t.Run(p.choice.String(), func(t *testing.T) {
				t.Parallel()
				exercise(install(t, p, register))
			})
		}
	}
}

func mockRegistry(t *testing.T, subject string, schema sr.Schema) (string, uint32) {
	const id = 259 // more than one byte
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/subjects/" + subject + "/versions/latest", "/subjects/" + subject + "/versions/1", fmt.Sprint("/schemas/ids/", id):
			fmt.Fprintf(w, `{"subject": %q, "version": 1, "id": %d, "schemaType": %q, "schema": %q}`, subject, id, schema.Type, schema.Schema)
		default:
			http.Error(w, `{"error_code": 40401, "message": "no such subject"}`, http.StatusNotFound)
		}
	}))
	t.Cleanup(server.Close)
	return server.URL, id
}
