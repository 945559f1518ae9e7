package table

import (
	"strings"
	"testing"
)

// columns parses a list of column names. Parentheses denote a dropped column.
func columns(text string) (all []Attribute) {
	for i, name := range strings.Fields(text) {
		dropped := strings.HasPrefix(name, "(")
		all = append(all, Attribute{number: i + 1, Name: strings.Trim(name, "()"), Dropped: dropped})
	}
	return all
}

// A renamed column is matched by position, unless a matching name contradicts that.
func TestMatchColumns(t *testing.T) {
	const deadLetters = "id payload headers letter letter_key"
	for _, c := range []struct{ name, table, deadLetters, want string }{
		{"unchanged", "id payload headers", deadLetters, "id=id payload=payload headers=headers"},
		{"renamed", "id body headers", deadLetters, "id=id body=payload headers=headers"},
		{"all renamed", "seq body meta", deadLetters, "seq=id body=payload meta=headers"},
		{"renamed and added", "id body headers tenant", deadLetters, "id=id body=payload headers=headers tenant="},
		{"dropped and added again", "id (payload) headers payload", deadLetters, "id=id headers=headers payload=payload"},
		{"dropped, another added", "id payload (headers) tenant", deadLetters, "id=id payload=payload tenant="},
		{"dropped before the copy, renamed after", "id (old) body headers", deadLetters, "id=id body=payload headers=headers"},
		{"recreated in another order", "headers id body", deadLetters, "headers=headers id=id body="},
		{"added to both", "id payload headers note", deadLetters + " note", "id=id payload=payload headers=headers note=note"},
		{"reserved name", "id payload headers letter", deadLetters, "id=id payload=payload headers=headers letter="},
	} {
		table := columns(c.table)
		pairs := MatchColumns(table, columns(c.deadLetters))
		got := []string{}
		for _, a := range table {
			if !a.Dropped {
				got = append(got, a.Name+"="+pairs[a.Name].Name)
			}
		}

		if text := strings.Join(got, " "); text != c.want {
			t.Errorf("%s: %s, want %s", c.name, text, c.want)
		}
	}
}
