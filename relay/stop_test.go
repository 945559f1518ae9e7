package relay

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"strings"
	"testing"

	"walrelay/delivery"
)

func TestStop(t *testing.T) {
	unconfirmed := func(err error) error { return delivery.Leaving(true, err) }
	for name, c := range map[string]struct {
		session lastSession
		fails   bool
		logs    string
	}{
		"drained":                        {lastSession{nil, true, false}, false, ""},
		"drained after the timeout":      {lastSession{nil, true, true}, false, ""},
		"cancelled while it started":     {lastSession{context.Canceled, true, true}, false, ""},
		"failed with nothing in flight":  {lastSession{io.EOF, true, false}, false, "level=INFO"},
		"failed with events in flight":   {lastSession{unconfirmed(io.EOF), true, false}, true, ""},
		"aborted with events in flight":  {lastSession{unconfirmed(context.Canceled), true, true}, true, ""},
		"failed before the signal":       {lastSession{unconfirmed(io.EOF), false, false}, false, "level=WARN"},
		"failed before, and aborted":     {lastSession{unconfirmed(io.EOF), false, true}, true, ""},
		"restarted on purpose":           {lastSession{unconfirmed(delivery.ErrColumnsChanged), true, false}, false, "level=WARN"},
		"aborted during a restart":       {lastSession{unconfirmed(errors.Join(delivery.ErrOperatorRequest, context.Canceled)), true, true}, true, ""},
		"aborted after a session's wait": {lastSession{errors.Join(io.EOF, unconfirmed(context.Canceled)), false, true}, true, ""},
	} {
		var log strings.Builder
		l := &sessionLoop{deps: &delivery.Deps{Log: slog.New(slog.NewTextHandler(&log, nil))}, memory: &delivery.Memory{Outcomes: new(delivery.Outcomes)}}
		if err := l.stop(c.session); (err != nil) != c.fails {
			t.Errorf("%s: the result is %v", name, err)
		}
		if got := log.String(); (got == "") != (c.logs == "") || !strings.Contains(got, c.logs) || got != "" && !strings.Contains(got, c.session.err.Error()) {
			t.Errorf("%s: it logs %q, want %q with the error", name, got, c.logs)
		}
	}
}
