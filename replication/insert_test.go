package replication

import (
	"testing"

	"walrelay/postgres/settle"
)

func TestDecide(t *testing.T) {
	for name, c := range map[string]struct {
		known inputs
		want  decision
	}{
		"new":                               {inputs{}, publishRow},
		"new, with delete":                  {inputs{deletes: true}, publishRow},
		"settled":                           {inputs{settled: true}, skipRow},
		"not an event":                      {inputs{noEvent: true}, skipRow},
		"polled":                            {inputs{polled: true}, skipRow},
		"polled and listed":                 {inputs{polled: true, published: true}, skipRow},
		"polled before its key was blocked": {inputs{polled: true, blocked: settle.Blocked}, skipRow},
		"published":                         {inputs{published: true}, settleRow},
		"published, with delete":            {inputs{published: true, deletes: true}, settleRow},
		"published before a pause":          {inputs{published: true, blocked: settle.Paused}, settleRow},
		"discarded":                         {inputs{discarded: true}, settleRow},
		"discarded, with a blocked key":     {inputs{discarded: true, blocked: settle.Blocked}, settleRow},
		"discarded, with delete":            {inputs{discarded: true, deletes: true}, skipRow},
		"discarded and listed, with delete": {inputs{discarded: true, published: true, deletes: true}, skipRow},
		"blocked key":                       {inputs{blocked: settle.Blocked}, blockRow},
		"blocked, but unstorable":           {inputs{blocked: settle.Blocked, unstorable: true}, publishRow},
		"published, and unstorable":         {inputs{published: true, unstorable: true}, settleRow},
		"paused topic":                      {inputs{blocked: settle.Paused}, blockRow},
	} {
		if got := decide(c.known); got != c.want {
			t.Errorf("%s: got decision %d, want %d", name, got, c.want)
		}
	}
}
