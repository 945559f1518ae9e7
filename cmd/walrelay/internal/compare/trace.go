package compare

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"walrelay/outbox"
)

// A trace entry is a kind byte, an event id and a Unix time in nanoseconds. The relay, the writers
// and the consumer run on one machine, so their times are comparable.
const (
	stampReceived byte = 'r'
	stampAcked    byte = 'a'
	stampSize          = 1 + 16 + 8
)

// traceWriter sends a relay's event timestamps to the compare process. It buffers them so that the
// relay does not write to the pipe for each event.
type traceWriter struct {
	mu  sync.Mutex
	buf *bufio.Writer
}

// flushInterval is how often the trace is flushed.
const flushInterval = 50 * time.Millisecond

// newTraceWriter writes to w.
func newTraceWriter(w io.Writer) *traceWriter {
	return &traceWriter{buf: bufio.NewWriterSize(w, 256<<10)}
}

// Flush writes the buffered entries.
func (t *traceWriter) Flush() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.buf.Flush()
}

// Received records that an event was passed to the Kafka client.
func (t *traceWriter) Received(id outbox.EventID) { t.stamp(stampReceived, id) }

// Acked records that Kafka acknowledged an event.
func (t *traceWriter) Acked(id outbox.EventID) { t.stamp(stampAcked, id) }

func (t *traceWriter) stamp(what byte, id outbox.EventID) {
	var b [stampSize]byte
	b[0] = what
	copy(b[1:], id[:])
	binary.BigEndian.PutUint64(b[17:], uint64(time.Now().UnixNano()))

	t.mu.Lock()
	defer t.mu.Unlock()

	_, _ = t.buf.Write(b[:]) // the next Flush returns the error
}

// readTrace adds trace entries to the journal until the relay closes the pipe.
func readTrace(r io.Reader, j *journal) error {
	in := bufio.NewReaderSize(r, 256<<10)
	var b [stampSize]byte
	for {
		_, err := io.ReadFull(in, b[:])
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("read the relay's trace: %w", err)
		}

		at := time.Unix(0, int64(binary.BigEndian.Uint64(b[17:])))
		switch b[0] {
		case stampReceived:
			j.note(outbox.EventID(b[1:17]), received, at)
		case stampAcked:
			j.note(outbox.EventID(b[1:17]), acked, at)
		default:
			return fmt.Errorf("read the relay's trace: unknown entry type %q", b[0])
		}
	}
}
