package doctor

import (
	"fmt"
	"time"

	"walrelay/postgres"
)

// maxClockSkew is the clock difference that causes a warning. Tokens can expire within minutes, and
// Kafka rejects records with timestamps more than an hour ahead.
const maxClockSkew = 30 * time.Second

// clock checks that a server's time lies between the local times of the request and the response.
func (c *checker) clock(of string, sent, server, answered time.Time) {
	if postgres.MinOffset(sent, server, answered).Abs() >= maxClockSkew {
		c.warn("clock", fmt.Sprintf("clock skew: %s reports %s, but this machine's time is %s",
			of, server.UTC().Format(time.RFC3339), answered.UTC().Format(time.RFC3339)), do("synchronize the clocks (NTP)"))
		return
	}
	c.ok("clock", "the %s clock agrees with this machine's", of)
}
