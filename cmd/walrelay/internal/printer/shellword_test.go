package printer

import "testing"

func TestShellQuoting(t *testing.T) {
	for word, want := range map[string]string{
		"User:relay":        "User:relay",
		"User:CN=a b":       "'User:CN=a b'",
		"it's":              `'it'\''s'`,
		"$ConnectionString": "'$ConnectionString'",
	} {
		if got := ShellWord(word); got != want {
			t.Errorf("%s: %s, want %s", word, got, want)
		}
	}
}
