package state

import "testing"

func TestDecideKeepExit(t *testing.T) {
	for name, c := range map[string]struct {
		facts keepFacts
		want  keepExit
	}{
		"keep has published nothing":   {keepFacts{pending: true}, leaveAtOnce},
		"mark":                         {keepFacts{phase: Streaming, pending: true, canMark: true}, markKeptRows},
		"mark, right after migrate":    {keepFacts{phase: Streaming, canMark: true}, markKeptRows},
		"mark after a gap":             {keepFacts{phase: Streaming, unrecovered: true, pending: true, canMark: true}, needsRecovery},
		"migrate mark after a gap":     {keepFacts{phase: Streaming, unrecovered: true, canMark: true}, needsRecovery},
		"mark during a snapshot":       {keepFacts{phase: Streaming, snapshot: true, canMark: true}, needsKeep},
		"mark while keep polls":        {keepFacts{phase: Polling, pending: true, canMark: true}, needsKeep},
		"delete or polling":            {keepFacts{phase: Streaming, pending: true}, needsMark},
		"delete, with an empty table":  {keepFacts{phase: Streaming}, leaveAtOnce},
		"delete, after a gap":          {keepFacts{phase: Streaming, unrecovered: true}, needsRecovery},
		"mark, keep has polled it all": {keepFacts{phase: Copying, canMark: true}, leaveAtOnce},
	} {
		if got := decideKeepExit(c.facts); got != c.want {
			t.Errorf("%s: %d, want %d", name, got, c.want)
		}
	}
}
