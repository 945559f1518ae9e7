package delivery

import (
	"bytes"
	"encoding/json"
	"fmt"
	"log/slog"
	"testing"
)

func TestBlockedTopicsAreListedUnlessTheyAreAFlood(t *testing.T) {
	for topics, want := range map[int]int{12: 12, 1000: 1000, 1001: 10} {
		waiting := make(map[string]int)
		for n := range topics {
			waiting[fmt.Sprint("topic", n)] = 1
		}

		var output bytes.Buffer
		new(BackPressure).WarnIfBlocked(slog.New(slog.NewJSONHandler(&output, nil)), waiting, topics)
		var line struct {
			Waiting map[string]int
			Count   int `json:"topic_count"`
		}
		if err := json.Unmarshal(output.Bytes(), &line); err != nil {
			t.Fatal(err)
		}

		if len(line.Waiting) != want || line.Count != topics {
			t.Errorf("the log lists %d of %d topics, want %d of %d", len(line.Waiting), line.Count, want, topics)
		}
	}
}
