package table

import (
	"slices"
	"testing"
)

func TestFilterTokens(t *testing.T) {
	for _, c := range []struct {
		written, printed string
		same             bool
	}{
		{`hashtext("key"::text) % 4 = 1`, `((hashtext(key) % 4) = 1)`, true},
		{`"p" #>> ARRAY['it''s']`, `(p #>> ARRAY['it''s'::text])`, true},
		{`p #>> ARRAY['a b']`, `p #>> ARRAY['ab']`, false},
		{`p #>> ARRAY['(a)']`, `p #>> ARRAY['a']`, false},
		{`p #>> ARRAY['a::text']`, `p #>> ARRAY['a']`, false},
		{`hashtext("order id")`, `hashtext(orderid)`, false},
	} {
		if same := slices.Equal(filterTokens(c.written), filterTokens(c.printed)); same != c.same {
			t.Errorf("%s and %s: same is %t, want %t", c.written, c.printed, same, c.same)
		}
	}
}
