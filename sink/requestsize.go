package sink

const (
	// An idempotent producer has at most this many requests in flight per broker, so their size
	// limits the data per round trip.
	requestsInFlight = 5

	smallRequestBytes = 1_020_000 // Azure Event Hubs closes the connection above 1,046,528 bytes
	largeRequestBytes = 4 << 20   // a request is copied into one buffer, and must be sent within 10 s
	requestOverhead   = 16 << 10  // generous allowance for header, topic name and client id
)

// requestBytes returns the maximum size of a produce request. It always fits the largest batch.
func (c Config) requestBytes(largestBatch int32) int32 {
	limit := c.MaxRequestBytes
	switch {
	case limit > 0:
	case c.isEventHubs():
		limit = smallRequestBytes
	default:
		limit = int32(min(max(c.BufferBytes/requestsInFlight, smallRequestBytes), largeRequestBytes))
	}
	return max(limit, largestBatch+requestOverhead)
}
