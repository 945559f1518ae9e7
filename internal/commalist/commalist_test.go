package commalist

import "testing"

func TestSplitAndJoin(t *testing.T) {
	for list, want := range map[string]string{
		" , ":       "",
		"a,, b c ,": "a, b c",
		"a,b,c":     "a, b and 1 more",
	} {
		if got := Join(Split(list), 2); got != want {
			t.Errorf("%q: got %q, want %q", list, got, want)
		}
	}
}
