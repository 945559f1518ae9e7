package replication

import (
	"testing"

	"walrelay/checkpoint"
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
		"polled before its key was blocked": {facts{polled: true, blocked: checkpoint.Blocked}, skipRow},
		"published":                         {facts{published: true}, settleRow},
		"published, with delete":            {facts{published: true, deletes: true}, settleRow},
		"published before a pause":          {facts{published: true, blocked: checkpoint.Paused}, settleRow},
		"discarded":                         {facts{discarded: true}, settleRow},
		"discarded, with a blocked key":     {facts{discarded: true, blocked: checkpoint.Blocked}, settleRow},
		"discarded, with delete":            {facts{discarded: true, deletes: true}, skipRow},
		"discarded and listed, with delete": {facts{discarded: true, published: true, deletes: true}, skipRow},
		"blocked key":                       {facts{blocked: checkpoint.Blocked}, blockRow},
		"paused topic":                      {facts{blocked: checkpoint.Paused}, blockRow},
	} {
		if got := decide(c.known); got != c.want {
			t.Errorf("%s: got decision %d, want %d", name, got, c.want)
		}
	}
}
