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

func TestPortsStayReservedUntilTheirServersListen(t *testing.T) {
	given := make(map[int]bool)
	for range 600 { // enough for two random ports to be equal
		ports, err := FreePorts(1)
		if err != nil {
			t.Fatal(err)
		}
		if given[ports[0]] {
			t.Fatalf("port %d was returned twice", ports[0])
		}
		given[ports[0]] = true
	}
}
