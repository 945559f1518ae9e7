package delivery

import (
	"strings"
	"testing"
)

func TestUnknownPayloadThatCannotBeDeadLettered(t *testing.T) {
	halt := &PoisonError{Err: ErrPayloadUnknown, HaltReason: "permission denied"}

	want := "; copy the payload to that column; it could not be dead-lettered: permission denied"
	if got := halt.Error(); !strings.HasSuffix(got, want) {
		t.Errorf("Error() = %q, want the suffix %q", got, want)
	}
}
