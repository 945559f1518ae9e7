package doctor

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"

	"walrelay/internal/commalist"
	"walrelay/sink/registry"
)

// schemaUse is what selects the schema of a row.
type schemaUse struct{ topic, record string }

// registry loads the schemas of the sampled rows with the relay's own registry client.
func (c *checker) registry(ctx context.Context, r routes) {
	const check = "registry"
	if c.cfg.Kafka.Schemas.URL == "" {
		return
	}

	client, err := registry.New(c.cfg.Kafka.Schemas, slog.New(slog.DiscardHandler))
	if err != nil {
		c.fail(check, err.Error())
		return
	}
	if len(r.schemas) == 0 {
		// There is no sampled schema, so look up an example subject to test the connection.
		r = routes{schemas: []schemaUse{{append(r.topics, "walrelay")[0], "OrderCreated"}}, guess: true}
	}

	var usable []string
	for _, use := range r.schemas[:min(len(r.schemas), maxTopics)] {
		topic := use.topic
		switch typ, err := client.SchemaType(ctx, topic, use.record); {
		case err != nil && !errors.Is(err, registry.ErrNoSchema):
			c.fail(check, "publishing would be blocked: "+err.Error())
			return
		case r.guess:
			c.ok(check, "the schema registry accepts the relay's requests")
			c.skip("schemas", "not checked: no rows from which to determine the topics")
		case err == nil:
			usable = append(usable, fmt.Sprintf("%s (%s)", topic, strings.TrimSpace(typ+" "+use.record)))
		case r.binary:
			c.warn(check, fmt.Sprintf("only values that are already in the Confluent wire format can be published to %s: %v", topic, err))
		default:
			c.fail(check, fmt.Sprintf("events cannot be published to %s: %v", topic, err))
		}
	}

	if len(usable) > 0 {
		c.ok(check, "the schema registry has a schema for %s", commalist.Join(usable, maxListed))
	}
}
