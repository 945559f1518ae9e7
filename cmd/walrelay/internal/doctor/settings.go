package doctor

import (
	"context"
	"strings"

	"walrelay/cmd/walrelay/internal/client"
	"walrelay/config"
	"walrelay/runner/http"
)

// settings checks the environment and the HTTP address. It returns the parts that cannot be
// checked: an invalid setting for one server does not block the checks of the other.
func (c *checker) settings(ctx context.Context, problems config.Problems, warnings []string) (blocked map[Part]bool) {
	blocked = make(map[Part]bool)
	for _, err := range problems {
		name := err.Error()
		c.fail("environment", name)
		database := strings.HasPrefix(name, "DATABASE_URL") || strings.HasPrefix(name, "PG")
		kafka := strings.HasPrefix(name, "KAFKA_") || strings.HasPrefix(name, "KRB5_")
		blocked[PostgreSQL] = blocked[PostgreSQL] || !kafka
		blocked[Kafka] = blocked[Kafka] || !database
	}

	for _, text := range warnings {
		c.warn("environment", text)
	}

	if len(problems) == 0 {
		c.ok("environment", "RELAY_MODE=%s, RELAY_DELIVERY=%s", c.cfg.Relay.Mode, c.cfg.Relay.Delivery)
		c.once(ctx, "http", c.checkHTTP)
	}

	return blocked
}

// checkHTTP briefly binds HTTP_ADDR.
func (c *checker) checkHTTP(ctx context.Context) {
	const check = "http"
	addr := c.cfg.HTTP.Addr
	if addr == config.HTTPOff {
		c.ok(check, "HTTP_ADDR=off: no status page, metrics or probes")
		return
	}

	server := http.New(c.cfg.HTTP, nil) // it only binds the port
	if err := server.Listen(); err != nil {
		if (client.Client{Addr: addr}).IsRelay(ctx) {
			c.ok(check, "a relay is already listening on %s", addr)
			return
		}
		c.fail(check, strings.TrimPrefix(err.Error(), "HTTP_ADDR: "), set("HTTP_ADDR=127.0.0.1:0"))
		return
	}

	ended, end := context.WithCancel(ctx)
	end()

	if err := server.Run(ended); err != nil {
		c.warn(check, err.Error())
		return
	}
	c.ok(check, "%s is available for metrics and probes", addr)
}
