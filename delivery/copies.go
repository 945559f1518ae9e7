package delivery

import (
	"slices"
	"unsafe"

	"walrelay/checkpoint"
	"walrelay/outbox"
)

// copiedRows is the number of rows after a rejected batch for which windows keep copies. Copying
// costs CPU time and buffer space, so a relay without rejections does not do it.
const copiedRows = 1_000_000

// A rowCopy is what is needed to resend or dead-letter a row after the source has moved on.
type rowCopy struct {
	event  outbox.Event
	row    checkpoint.Row
	token  uint64
	record []byte // result of ResendOptions.EncodeRow
	bytes  int64
}

// copyRow keeps a copy of a row that is about to be produced, if copies are enabled.
func (w *Window) copyRow(ev *outbox.Event, row checkpoint.Row, token uint64) {
	r := &w.resend
	if !r.enabled {
		return
	}

	w.isolation.copyRows--
	if w.isolation.copyRows <= 0 {
		r.disable()
		return
	}

	c := &rowCopy{event: *ev, row: row, token: token}
	if r.options.EncodeRow != nil {
		c.record = r.options.EncodeRow()
	}

	c.bytes = int64(int(unsafe.Sizeof(*c)) + Detach(&c.event) + cap(c.record))
	r.copies = append(r.copies, c)
	r.bytes += c.bytes
}

// Detach gives an event its own copy of the source's buffers, and returns the size of that copy.
func Detach(ev *outbox.Event) (size int) {
	ev.Columns = slices.Clone(ev.Columns)
	fields := []*[]byte{&ev.IDText, &ev.Ref, &ev.AggregateType, &ev.AggregateID, &ev.EventType, &ev.PartitionKey, &ev.Topic, &ev.Payload, &ev.Headers}
	for i := range ev.Columns {
		fields = append(fields, &ev.Columns[i].Text)
	}

	for _, f := range fields {
		size += len(*f)
	}

	buffer := make([]byte, size)
	for _, f := range fields {
		if n := copy(buffer, *f); *f != nil { // NULL differs from empty
			*f = buffer[:n:n]
			buffer = buffer[n:]
		}
	}

	return size
}

// CopiedBytes returns the memory of the copies that are kept for Resend. It first frees those of
// completed rows, if they are at least a quarter of all.
func (w *Window) CopiedBytes() int64 {
	if n := len(w.resend.copies); n > 0 && 4*w.Tracker.InFlight() <= 3*n {
		w.dropCompleted()
	}
	return w.resend.bytes
}

// dropCompleted frees the copies of acknowledged and dead-lettered rows.
func (w *Window) dropCompleted() {
	r := &w.resend
	r.copies = slices.DeleteFunc(r.copies, func(c *rowCopy) bool {
		completed := w.completed(c)
		if completed {
			r.bytes -= c.bytes
		}
		return completed
	})
}

func (w *Window) completed(c *rowCopy) bool { return !w.Tracker.IsInFlight(c.token) }
