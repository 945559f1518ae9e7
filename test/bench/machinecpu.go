package main

import (
	"fmt"
	"os"
)

// machineCPU is the time that all processors have spent since the boot, in clock ticks.
type machineCPU struct{ busy, idle float64 }

// readMachineCPU returns the zero value on systems other than Linux.
func readMachineCPU() machineCPU {
	text, err := os.ReadFile("/proc/stat")
	if err != nil {
		return machineCPU{}
	}

	var user, nice, system, idle, iowait, irq, softirq float64
	if _, err := fmt.Sscanf(string(text), "cpu %f %f %f %f %f %f %f", &user, &nice, &system, &idle, &iowait, &irq, &softirq); err != nil {
		return machineCPU{}
	}
	return machineCPU{busy: user + nice + system + irq + softirq, idle: idle + iowait}
}

// percentSince returns the utilization of all processors since an earlier reading.
func (m machineCPU) percentSince(before machineCPU) float64 {
	busy := m.busy - before.busy
	return 100 * busy / max(1, busy+m.idle-before.idle)
}
