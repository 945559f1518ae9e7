package failedevents

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"

	"walrelay/cmd/walrelay/internal/deadletters/display"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/outbox"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/settle"
)

func (f *flags) show(ctx context.Context, w io.Writer, s store) error {
	events, err := s.events(ctx, f.filter)
	if err != nil {
		return err
	}

	shown := 0
	for _, e := range events {
		headers, payload, err := s.record(ctx, e.Row)
		if errors.Is(err, pgx.ErrNoRows) {
			continue
		}
		if err != nil {
			return err
		}

		if shown > 0 && !f.json {
			fmt.Fprintln(w)
		}
		shown++

		record := []deadletter.Field{{Name: "headers", Value: headers}, {Name: "payload", Value: payloadText(payload)}}
		if f.json {
			err = printer.JSON(w, []any{struct {
				*event
				Columns map[string]*string `json:"columns"`
			}{e, display.ColumnMap(record)}})
		} else {
			err = printEvent(w, s.inbox, e, record)
		}
		if err != nil {
			return err
		}
	}

	if shown == 0 {
		return fmt.Errorf("event %s is not among the failed events: it was handled, discarded or has never failed", f.filter.eventIDs[0])
	}
	return nil
}

// printEvent prints an event with its record.
func printEvent(w io.Writer, inbox outbox.Table, e *event, record []deadletter.Field) error {
	var retried, blocks string
	if e.Reason == settle.Poison {
		retried = printer.Count(e.retries(), "time")
	}
	if e.Blocks > 0 {
		blocks = printer.Count(e.Blocks, "event")
	}

	err := display.Properties(w, [][2]string{
		{"consumer", e.Consumer},
		{"failed", display.Since(e.StoredAt)},
		{"reason", display.Reason(e.Reason)},
		{"error", e.Error},
		{"retried", retried},
		{"topic", e.Topic},
		{"key", display.Key(e.Key)},
		{"blocks", blocks},
	})
	if err != nil {
		return err
	}

	if err := display.Columns(w, record, func(value string) string { return value }); err != nil {
		return err
	}

	_, err = fmt.Fprintf(w, "\n%s\n", advice(inbox, e))
	return err
}

// advice suggests the commands that resolve an event.
func advice(inbox outbox.Table, e *event) string {
	scope := tableFlag(inbox) + " --consumer " + printer.ShellWord(e.Consumer)
	if e.BlockedBy != "" {
		if strings.HasPrefix(e.BlockedBy, "-") {
			scope += " --"
		}
		return "It is blocked by an earlier event that has the same key and topic. See: walrelay inbox show" + scope + " " + printer.ShellWord(e.BlockedBy)
	}

	step := "fix the cause of the error; the consumer's next retry then handles it and the events that it blocks"
	if e.Reason == settle.Blocked {
		step = "it is " + untried
	}
	return fmt.Sprintf(`Next steps:
  %s
  if no retry comes, check that the consumer runs and subscribes to the event's topic
  or discard it: walrelay inbox discard%s --event-id %s`, step, scope, printer.ShellWord(e.EventID))
}

// payloadText returns a payload as text or, if it is binary, in PostgreSQL's hex format.
func payloadText(payload []byte) *string {
	const hexPrefix = `\x`
	if payload == nil {
		return nil
	}

	text := string(payload)
	if !utf8.ValidString(text) || strings.Contains(text, "\x00") || strings.HasPrefix(text, hexPrefix) {
		text = hexPrefix + hex.EncodeToString(payload)
	}
	return &text
}
