package replication

import (
	"testing"

	"walrelay/postgres/settle"
)

func TestDecide(t *testing.T) {
	for name, c := range map[string]struct {
		known facts
		want  decision
	}{
		"new":                               {facts{}, publishRow},
		"new, with delete":                  {facts{deletes: true}, publishRow},
		"settled":                           {facts{settled: true}, skipRow},
		"not an event":                      {facts{noEvent: true}, skipRow},
		"polled":                            {facts{polled: true}, skipRow},
		"polled and listed":                 {facts{polled: true, published: true}, skipRow},
		"polled before its key was blocked": {facts{polled: true, blocked: settle.Blocked}, skipRow},
		"published":                         {facts{published: true}, settleRow},
		"published, with delete":            {facts{published: true, deletes: true}, settleRow},
		"published before a pause":          {facts{published: true, blocked: settle.Paused}, settleRow},
		"discarded":                         {facts{discarded: true}, settleRow},
		"discarded, with a blocked key":     {facts{discarded: true, blocked: settle.Blocked}, settleRow},
		"discarded, with delete":            {facts{discarded: true, deletes: true}, skipRow},
		"discarded and listed, with delete": {facts{discarded: true, published: true, deletes: true}, skipRow},
		"blocked key":                       {facts{blocked: settle.Blocked}, blockRow},
		"paused topic":                      {facts{blocked: settle.Paused}, blockRow},
	} {
		if got := decide(c.known); got != c.want {
			t.Errorf("%s: got decision %d, want %d", name, got, c.want)
		}
	}
}
