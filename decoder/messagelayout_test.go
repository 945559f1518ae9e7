package decoder

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgtype"
)

// emittedMessage returns a message as outbox_emit writes it, with the types of the further fields.
func emittedMessage(types, fields string) string {
	return `{"":"hash 2950 25 25 25 ` + types + `",` + ownFields + `,` + fields + `}`
}

func TestMessageKeepsTheTypesThatItWasWrittenWith(t *testing.T) {
	written := []struct {
		oid          uint32
		types, value string
		want         string
	}{
		{pgtype.JSONBOID, "3802", ` "a"`, `"a"`},
		{pgtype.JSONOID, "114", "  null\n", " null\n"},
		{pgtype.TextOID, "25", `"{\"n\": 1}"`, `{"n": 1}`},
		{pgtype.ByteaOID, "17", `"\\x00ff"`, "\x00\xff"},
	}
	for _, now := range written {
		d := newMessageDecoder(map[string]uint32{"payload": now.oid}, More{})
		for _, then := range written {
			_, err := d.Decode(encodeMessage(1, "outbox", emittedMessage(then.types, `"payload":`+then.value)))
			if ev := d.Event(); err != nil || string(ev.Payload) != then.want || ev.PayloadType != then.oid || d.UnfamiliarMessage() != (now != then) {
				t.Errorf("type %d read as %d: payload %q of type %d, unfamiliar %t, error %v", then.oid, now.oid, ev.Payload, ev.PayloadType, d.UnfamiliarMessage(), err)
			}
		}
	}
}

func TestMessageThatPredatesAColumn(t *testing.T) {
	plain := emittedMessage("3802", `"payload":null`)
	withOld := emittedMessage("3802 25", `"payload":null,"old":"k"`)
	initial := func(v InitialValue) map[string]InitialValue { return map[string]InitialValue{"partition_key": v} }
	for name, c := range map[string]struct {
		options MessageOptions
		content string
		key     string
		problem string
	}{
		"no default":         {content: plain, key: "42"},
		"constant default":   {options: MessageOptions{Initial: initial(InitialValue{Text: new("acme")})}, content: plain, key: "acme"},
		"computed default":   {options: MessageOptions{Initial: initial(InitialValue{Unknown: true})}, content: plain, problem: "its value is unknown"},
		"direct call":        {options: MessageOptions{Initial: initial(InitialValue{Unknown: true})}, content: `{` + ownFields + `}`, key: "42"},
		"renamed":            {options: MessageOptions{Former: map[string]string{"old": "partition_key"}}, content: withOld, key: "k"},
		"another is dropped": {options: MessageOptions{Former: map[string]string{"old": ""}}, content: withOld, key: "42"},
		"perhaps renamed":    {content: withOld, problem: `not a column: "old"`},
		"payload is new":     {content: emittedMessage("25", `"topic":null`), problem: `"payload": was added`},
	} {
		d := newMessageDecoder(nil, More{})
		d.SetMessageOptions(c.options)
		_, err := d.Decode(encodeMessage(1, "outbox", c.content))
		if c.problem == "" && (err != nil || string(d.Event().Key()) != c.key) || c.problem != "" && (err == nil || !strings.Contains(err.Error(), c.problem)) {
			t.Errorf("%s: key %q, error %v", name, d.Event().Key(), err)
		}
	}
}

func TestMessageTakesNoDefaultAsPayloadOrAggregateID(t *testing.T) {
	for _, column := range []string{"payload", "aggregate_id"} {
		d := newMessageDecoder(nil, More{})
		d.SetMessageOptions(MessageOptions{
			Former:  map[string]string{"dropped": ""},
			Initial: map[string]InitialValue{column: {Text: new("0")}},
		})
		content := strings.Replace(emittedMessage("3802", `"payload": 1`), `"`+column+`"`, `"dropped"`, 1)

		_, err := d.Decode(encodeMessage(1, "outbox", content))
		if err == nil || !strings.Contains(err.Error(), column+`": was added`) {
			t.Errorf("a message that predates column %s has error %v, want one that names the column", column, err)
		}
	}
}

func TestMessageThatPredatesItsKeyColumn(t *testing.T) {
	emitted := emittedMessage("3802", `"payload": 1`)
	direct := `{` + ownFields + `}`
	for content, want := range map[string]bool{
		strings.Replace(emitted, "aggregate_id", "dropped", 1): true,
		strings.Replace(emitted, "payload", "dropped", 1):      false,
		strings.Replace(direct, "aggregate_id", "dropped", 1):  true,
		strings.Replace(direct, "aggregate_id", "misspelt", 1): false,
	} {
		d := newMessageDecoder(nil, More{})
		d.SetMessageOptions(MessageOptions{Former: map[string]string{"dropped": ""}})

		_, err := d.Decode(encodeMessage(1, "outbox", content))
		if got := d.Event().KeyUnread; err == nil || got != want {
			t.Errorf("%s: KeyUnread is %t with error %v, want %t with an error", content, got, err, want)
		}
	}
}

func TestUnknownFieldIsUnfamiliarOnce(t *testing.T) {
	d := newMessageDecoder(nil, More{})
	for _, c := range []struct {
		fields     string
		unfamiliar bool
	}{{`"version": null`, false}, {`"version": 1`, true}, {`"version": 2`, false}, {`"version": 3, "source": "a"`, true}} {
		_, err := d.Decode(encodeMessage(1, "outbox", `{`+ownFields+`, "payload": 1, `+c.fields+`}`))
		if err != nil || d.UnfamiliarMessage() != c.unfamiliar {
			t.Errorf("%s: unfamiliar %t, error %v", c.fields, d.UnfamiliarMessage(), err)
		}
		d.AcceptMessageFields()
	}
}

func TestDescribedMessageDoesNotAllocate(t *testing.T) {
	d := newMessageDecoder(nil, More{})
	msg := encodeMessage(1, "outbox", emittedMessage("3802", `"payload": {"a": [1, "b"]}`))
	if n := testing.AllocsPerRun(100, func() { _, _ = d.Decode(msg) }); n > 0 || d.Event() == nil {
		t.Errorf("%v allocations per message", n)
	}
}
