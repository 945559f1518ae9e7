package audit

import "testing"

// JSON and the terminal would replace the bytes that are not UTF-8, so that different keys look alike.
func TestExampleShowsABinaryKeyInHexadecimal(t *testing.T) {
	for key, want := range map[string]string{"größe": "größe", "\x00\xff": `\x00ff`} {
		if got := (&label{key: []byte(key)}).example(Example{}).Key; got != want {
			t.Errorf("key %q is shown as %q, want %q", key, got, want)
		}
	}
}
