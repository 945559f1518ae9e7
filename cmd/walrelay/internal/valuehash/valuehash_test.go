package valuehash

import "testing"

func TestEqualAsJSON(t *testing.T) {
	// The values of a class are equal, and differ from all others.
	classes := [][]string{
		{`{"a": 1, "b": [true, "x"]}`, " {\"b\":[ true,\"\\u0078\" ],\n\"\\u0061\":1.0} "},
		{`{"a": 1, "b": ["x", true]}`}, {`{"a": 1, "b": 2}`}, {`{"a": 2, "b": 1}`}, {`{"a": {"b": 1}}`}, {`{"b": {"a": 1}}`},
		{`{}`, `{ }`}, {`[]`}, {`[[]]`}, {`[[], []]`}, {`""`}, {``}, {`null`}, {`"null"`}, {`false`},
		{`9.9`, `9.90`, `99e-1`, `0.099E+2`}, {`-9.9`}, {`"9.9"`}, {`99`}, {`100`, `1e2`, `100.00`}, {`0`, `-0`, `0.0e5`},
		{`9007199254740992`}, {`9007199254740993`}, {`1e99999999999`},
		{`{"a": 1`}, {`{"a":1`}, {`{} x`}, {`{1: 2}`}, {`[1,]`}, {"\x00\x01"},
	}

	seen := map[uint64]string{Of(nil): "a tombstone"}
	for _, class := range classes {
		sum := Of([]byte(class[0]))
		if other, found := seen[sum]; found {
			t.Errorf("%q equals %q", class[0], other)
		}

		seen[sum] = class[0]
		for _, value := range class[1:] {
			if Of([]byte(value)) != sum {
				t.Errorf("%q differs from %q", value, class[0])
			}
		}
	}
}
