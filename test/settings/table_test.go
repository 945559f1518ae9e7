package settings

import (
	"testing"

	"walrelay/config"
)

func TestTableListsEverySettingOnce(t *testing.T) {
	listed := make(map[string]int)
	for _, s := range table {
		listed[s.Name]++
	}

	for _, s := range config.Settings() {
		if n := listed[s.Name]; n != 1 {
			t.Errorf("the table lists %s %d times: add it once, with values to draw or the reason why it cannot affect records", s.Name, n)
		}
		delete(listed, s.Name)
	}

	for name := range listed {
		t.Errorf("the table lists %s, which is not a setting", name)
	}
}

func TestEverySettingHasValuesOrAReason(t *testing.T) {
	for _, s := range table {
		if drawn := len(s.Simulation)+len(s.Matrix) > 0; drawn == (s.Reason != "") {
			t.Errorf("%s needs either values or a reason", s.Name)
		}
	}
}
