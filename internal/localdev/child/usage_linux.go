package child

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// CPU returns the CPU time of a process from its CPU clock (see clock_getcpuclockid).
func CPU(pid int) (time.Duration, error) {
	const schedClock = 2
	var t unix.Timespec
	if err := unix.ClockGettime(int32(^pid<<3|schedClock), &t); err != nil {
		return 0, fmt.Errorf("read the CPU time of process %d: %w", pid, err)
	}
	return time.Duration(t.Nano()), nil
}

// Peak returns the peak RSS of a process in bytes (VmHWM).
func Peak(pid int) (int64, error) {
	return kilobytes(fmt.Sprintf("/proc/%d/status", pid), "VmHWM:")
}

func memory() (int64, error) { return kilobytes("/proc/meminfo", "MemTotal:") }

// kilobytes returns, in bytes, the named kB field of a /proc file.
func kilobytes(path, name string) (int64, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}

	for line := range strings.Lines(string(text)) {
		if fields := strings.Fields(line); len(fields) == 3 && fields[0] == name {
			n, err := strconv.ParseInt(fields[1], 10, 64)
			return n << 10, err
		}
	}
	return 0, fmt.Errorf("%s has no line %s", path, name)
}

// MachineTicks reads /proc/stat. It returns zero if that is unavailable.
func MachineTicks() Ticks {
	text, err := os.ReadFile("/proc/stat")
	if err != nil {
		return Ticks{}
	}

	var user, nice, system, idle, iowait, irq, softirq, steal int64
	if _, err := fmt.Sscan(strings.TrimPrefix(string(text), "cpu"), &user, &nice, &system, &idle, &iowait, &irq, &softirq, &steal); err != nil {
		return Ticks{}
	}

	busy := user + nice + system + irq + softirq + steal
	return Ticks{busy, busy + idle + iowait}
}
