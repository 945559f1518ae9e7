package replication

import (
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/jackc/pglogrepl"

	"walrelay/postgres/slot"
)

func TestProtocolChoice(t *testing.T) {
	var p protocol
	for i, session := range []struct {
		walEnd, until pglogrepl.LSN // until is 0 with protocol 2
		err           error
		inBlock       bool
	}{
		{walEnd: 100, err: io.EOF},
		{walEnd: 200, err: errors.New("Kafka is unavailable"), inBlock: true},
		{walEnd: 300, err: io.EOF, inBlock: true},
		{walEnd: 400, until: 400, err: io.EOF},
		{walEnd: 500, until: 400},
		{walEnd: 350, until: 350, err: errors.Join(errToProtocol2)}, // after a restore
		{walEnd: 600},
	} {
		options, until := p.begin(session.walEnd)
		if until != session.until || strings.Contains(options, "streaming") != (until == 0) {
			t.Errorf("session %d: %s until %d, want until %d", i, options, until, session.until)
		}
		p.end(session.err, session.inBlock)
	}
}

func TestMayReturn(t *testing.T) {
	for _, c := range []struct {
		until, restart, current pglogrepl.LSN
		want                    bool
	}{
		{0, 500, 600, false}, {500, 499, 600, false}, {500, 500, 600, true}, {500, 500, 501 + maxRereadBytes, false},
	} {
		if got := mayReturn(c.until, slot.Status{Restart: c.restart, Current: c.current}); got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}
