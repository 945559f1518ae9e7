package child

import (
	"fmt"
	"math"
	"runtime"
)

// Machine describes the machine's cores, memory and platform.
func Machine() string {
	size := ""
	if bytes, err := memory(); err == nil {
		size = fmt.Sprintf(", %.0f GiB", math.Ceil(float64(bytes)/(1<<30)))
	}
	return fmt.Sprintf("%d cores%s (%s/%s)", runtime.NumCPU(), size, runtime.GOOS, runtime.GOARCH)
}

// Ticks is the CPU time of the whole machine since it started, in clock ticks.
type Ticks struct{ busy, total int64 }

// BusySince is the machine's CPU utilization between two readings, from 0 to 1.
func (t Ticks) BusySince(before Ticks) float64 {
	return float64(t.busy-before.busy) / float64(max(1, t.total-before.total))
}
