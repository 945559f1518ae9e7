package delivery

import (
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/outbox"
)

func TestUnknownPayloadThatCannotBeDeadLettered(t *testing.T) {
	halt := &PoisonError{Err: ErrPayloadUnknown, haltReason: "permission denied"}

	want := "; copy the payload to that column; it could not be dead-lettered: permission denied"
	if got := halt.Error(); !strings.HasSuffix(got, want) {
		t.Errorf("Error() = %q, want the suffix %q", got, want)
	}
}

// Undoing a rename publishes the event, so discarding it must not look like an equal choice.
func TestDiscardOfAnUnidentifiedRow(t *testing.T) {
	deadLetters := NewDeadLetters(DeadLetterOptions{Registry: prometheus.NewRegistry(), Log: slog.New(slog.DiscardHandler)})

	for want, cause := range map[string]error{
		"; or discard the event, but only if no column was renamed: SQL": &decoder.ShapeError{Missing: true, Column: "seq", Variable: "OUTBOX_COLUMN_ID"},
		"; or discard the event: SQL":                                    errors.New("the id is NULL"),
	} {
		halt := deadLetters.Reject(&outbox.Event{}, checkpoint.Row{}, outbox.Position{LSN: 1}, cause)
		halt.Remedy = "SQL"
		if got := halt.Error(); !strings.HasSuffix(got, want) {
			t.Errorf("Error() = %q, want the suffix %q", got, want)
		}
	}
}
