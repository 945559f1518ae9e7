package textscan

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestMember(t *testing.T) {
	const text = ` {"a": {"b c": "x\u00e9\n", "n": 1.50, "o": { "k" : [1, 2] } , "z": null}, "a2": "y", "e": {}} `
	for _, c := range []struct {
		text, want string
		path       []string
		null, bad  bool
	}{
		{text: text, path: []string{"a", "b c"}, want: "xé\n"},
		{text: text, path: []string{"a", "n"}, want: "1.50"},
		{text: text, path: []string{"a", "o"}, want: `{ "k" : [1, 2] }`},
		{text: text, path: []string{"a", "z"}, null: true},
		{text: text, path: []string{"a", "missing"}, null: true},
		{text: text, path: []string{"a2", "b"}, null: true}, // a string has no fields
		{text: text, path: []string{"e", "b"}, null: true},
		{text: text, path: []string{"a2"}, want: "y"},
		{text: `"top"`, want: "top"},
		{text: `{"a" 1}`, path: []string{"a"}, bad: true},
		{text: `{"a": tru}`, path: []string{"a"}, bad: true},
		{text: ``, path: []string{"a"}, bad: true},
		{text: `{"a`, path: []string{"b"}, bad: true},
	} {
		buf := make([]byte, 3, 200)
		got, _, ok := Member([]byte(c.text), c.path, buf)
		if ok == c.bad || string(got) != c.want || ok && (got == nil) != c.null {
			t.Errorf("%s %q: %q, %v; want %q", c.text, c.path, got, ok, c.want)
		}
		if string(buf) != "\x00\x00\x00" {
			t.Errorf("%q: existing buffer contents were overwritten: %q", c.path, buf)
		}
	}
}

// Strings are scanned eight bytes at a time, so each byte is tried at each offset.
func TestStringsAgreeWithEncodingJSON(t *testing.T) {
	for c := range 256 {
		for at := range 20 {
			text := []byte(`"` + strings.Repeat("é", 10) + `"`)
			text[1+at] = byte(c)
			if got, want := Valid(text), json.Valid(text); got != want {
				t.Errorf("Valid(%q) = %v, want %v", text, got, want)
			}

			r := Reader{Text: text}
			value, ok := r.AppendString(nil)
			if ok && c != '\\' && string(value) != strings.Split(string(text), `"`)[1] || !ok && json.Valid(text) {
				t.Errorf("AppendString(%q) = %q, %v", text, value, ok)
			}
		}
	}
}
