package localdev

import (
	"slices"
	"testing"
)

func TestFreePorts(t *testing.T) {
	ports, err := FreePorts(50)
	if err != nil {
		t.Fatal(err)
	}
	if slices.Sort(ports); len(slices.Compact(ports)) != 50 || ports[0] < lowestPort || ports[49] > highestPort {
		t.Errorf("50 free ports: %v", ports)
	}
}
