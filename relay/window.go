package relay

import (
	"walrelay/checkpoint"
	"walrelay/internal/size"
)

const (
	baseWindowBytes = 1 << 20   // of a process at MinMemoryLimit
	minWindowBytes  = 256 << 10 // per relay
	maxWindowBytes  = 64 << 20  // per relay; more would mostly wait in the Kafka client

	fullBatchWindow = 8 << 20  // a smaller window scales down POLLING_BATCH_BYTES
	minBatchBytes   = 64 << 10 // the smallest valid POLLING_BATCH_BYTES
)

// processWindowBytes returns the memory for the records in flight of all relays: a little over a
// quarter of the limit above MinMemoryLimit. The remainder is for request buffers, rows that await
// settling, and the garbage collector, which lets the heap grow to twice its live size.
func (o Options) processWindowBytes() int64 {
	return baseWindowBytes + (int64(o.Relay.MemoryLimit)-MinMemoryLimit)/32*9
}

// share returns this relay's part of a process-wide budget.
func (o Options) share(bytes int64) int64 { return bytes / int64(max(1, o.Internal.MemoryShares)) }

// windowBytes returns the memory for this relay's records in flight.
func (o Options) windowBytes() int64 {
	return min(max(o.share(o.processWindowBytes()), minWindowBytes), maxWindowBytes)
}

// batchBytes returns the size limit of a polled batch, which is in memory both as rows and as records.
func (o Options) batchBytes() size.Bytes {
	scaled := o.Polling.BatchBytes * size.Bytes(o.windowBytes()) / fullBatchWindow
	return min(o.Polling.BatchBytes, max(scaled, minBatchBytes))
}

// unsettledRows returns how many published rows may wait to be settled.
func (o Options) unsettledRows() int {
	return int(o.share(min(int64(o.Relay.MemoryLimit)/8, o.processWindowBytes())) / checkpoint.RowBytes)
}

// heldBytes returns the memory for transactions that PostgreSQL sends while they are in progress.
func (o Options) heldBytes() int {
	return int(o.share(min(int64(o.Relay.MemoryLimit)/16, o.processWindowBytes())))
}
