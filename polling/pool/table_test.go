package pool

import (
	"errors"
	"log/slog"
	"testing"

	"walrelay/delivery/batch"
)

// A batch waits for its records again after a wait that has lost the connection, and with it the turn.
func TestTableWithoutATurnDoesNotEndThatOfAnother(t *testing.T) {
	w := newWorker(&Pool{}, slog.New(slog.DiscardHandler))
	disconnected := &Table{worker: w}
	holder := &Table{worker: w}
	holder.setHolder(holder)
	if _, err := disconnected.Await(t.Context(), batch.Awaited{}); !errors.Is(err, ErrDisconnected) {
		t.Errorf("Await returned %v", err)
	}
	if err := disconnected.Wait(t.Context(), 0); !errors.Is(err, ErrDisconnected) {
		t.Errorf("Wait returned %v", err)
	}
	if !holder.hasTurn() || len(w.returned) > 0 {
		t.Error("the turn of the other table has ended")
	}
}
