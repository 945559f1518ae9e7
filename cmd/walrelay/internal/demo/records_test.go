package demo

import (
	"bytes"
	"strings"
	"testing"
	"unicode"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/postgres/deadletter"
	"walrelay/postgres/settle"
)

func TestDisplayed(t *testing.T) {
	for _, c := range []struct {
		value []byte
		want  string
	}{
		{nil, "NULL"},
		{[]byte{}, ""},
		{[]byte(`{"name": "Zoë"}`), `{"name": "Zoë"}`},
		{[]byte("a\nb\x1b[2J\u202e\x00"), `a\nb\x1b[2J\u202e\x00`},
		{[]byte{0, 0xff, 0x9b}, `\x00ff9b`},
		{bytes.Repeat([]byte{0xff}, 65), `\x` + strings.Repeat("ff", 64) + "… (65 bytes)"},
		{bytes.Repeat([]byte("é"), 1000), strings.Repeat("é", 1000)},
		{bytes.Repeat([]byte("é"), 1001), strings.Repeat("é", 1000) + "… (2002 bytes)"},
	} {
		if got := displayed(c.value); got != c.want {
			t.Errorf("%.20q: got %s, want %s", c.value, got, c.want)
		}
	}
}

func TestUsersTextStaysText(t *testing.T) {
	const text = "\x1b]0;title\a\r\u009b\nkey forged"
	var out bytes.Buffer
	v := newView(&out, false)
	v.record(&kgo.Record{Topic: text, Key: []byte(text), Value: []byte(text), Headers: []kgo.RecordHeader{{Key: text, Value: []byte(text)}}})
	v.result(&pgconn.Result{Rows: [][][]byte{{[]byte(text)}}})
	v.failure(text)

	for _, reason := range []settle.DeadLetterReason{settle.Poison, settle.Paused, "behind"} {
		v.deadLetter(deadletter.Entry{EventID: text, Reason: reason, Error: text, Topic: text, BlockedBy: text}, "walrelay")
	}
	if got := out.String(); strings.Contains(got, "\nkey forged") || strings.ContainsFunc(got, func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) }) {
		t.Errorf("%q", got)
	}
}
