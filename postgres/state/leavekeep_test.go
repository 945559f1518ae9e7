package state

import "testing"

func TestDecideKeepExit(t *testing.T) {
	for name, c := range map[string]struct {
		inputs keepInputs
		want   keepExit
	}{
		"keep has published nothing":   {keepInputs{pending: true}, leaveAtOnce},
		"mark":                         {keepInputs{phase: Streaming, pending: true, canMark: true}, markKeptRows},
		"mark, right after migrate":    {keepInputs{phase: Streaming, canMark: true}, markKeptRows},
		"mark after a gap":             {keepInputs{phase: Streaming, unrecovered: true, pending: true, canMark: true}, needsRecovery},
		"migrate mark after a gap":     {keepInputs{phase: Streaming, unrecovered: true, canMark: true}, needsRecovery},
		"mark during a snapshot":       {keepInputs{phase: Streaming, snapshot: true, canMark: true}, needsKeep},
		"mark while keep polls":        {keepInputs{phase: Polling, pending: true, canMark: true}, needsKeep},
		"delete or polling":            {keepInputs{phase: Streaming, pending: true}, needsMark},
		"delete, with an empty table":  {keepInputs{phase: Streaming}, leaveAtOnce},
		"delete, after a gap":          {keepInputs{phase: Streaming, unrecovered: true}, needsRecovery},
		"mark, keep has polled it all": {keepInputs{phase: Copying, canMark: true}, leaveAtOnce},
	} {
		if got := decideKeepExit(c.inputs); got != c.want {
			t.Errorf("%s: %d, want %d", name, got, c.want)
		}
	}
}
