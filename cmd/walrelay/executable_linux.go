package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// executableBudget is the part of outsideHeap for resident pages of the executable.
	executableBudget = outsideHeap - 2<<20

	// Most pages are touched during startup, so the interval starts short and doubles.
	minTrimInterval = 50 * time.Millisecond
	maxTrimInterval = 2 * time.Second
)

// trimExecutable unmaps the executable's pages during startup, and later if they exceed
// executableBudget, until ctx is canceled.
//
// Linux maps the neighbors of each page that is touched, so initialization alone makes
// most of the file resident. Pages in use are mapped again from the page cache.
func trimExecutable(ctx context.Context) {
	for interval := minTrimInterval; ; interval = min(2*interval, maxTrimInterval) {
		if interval < maxTrimInterval || residentFileBytes() > executableBudget {
			smaps, _ := os.ReadFile("/proc/self/smaps")
			for _, m := range cleanMappings(string(smaps)) {
				_, _, _ = unix.Syscall(unix.SYS_MADVISE, m.start, m.end-m.start, unix.MADV_DONTNEED) // best effort
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(interval):
		}
	}
}

// residentFileBytes returns the resident memory that is backed by files, or 0 without /proc.
func residentFileBytes() int {
	statm, _ := os.ReadFile("/proc/self/statm")
	var size, resident, shared int
	_, _ = fmt.Sscan(string(statm), &size, &resident, &shared)
	return shared * os.Getpagesize()
}

type mapping struct{ start, end uintptr }

// cleanMappings returns the read-only file mappings of /proc/self/smaps that have no modified pages.
// Unmapping those would undo relocations and breakpoints.
func cleanMappings(smaps string) (clean []mapping) {
	var m mapping
	eligible := false
	for line := range strings.Lines(smaps) {
		switch f := strings.Fields(line); {
		case len(f) < 3:
		case !strings.HasSuffix(f[0], ":"):
			_, err := fmt.Sscanf(f[0], "%x-%x", &m.start, &m.end)
			eligible = err == nil && strings.HasPrefix(f[1], "r-") && len(f) > 5 && strings.HasPrefix(f[5], "/")
		case f[0] == "Anonymous:" && f[1] != "0":
			eligible = false
		case f[0] == "Swap:" && f[1] == "0" && eligible: // follows Anonymous
			clean = append(clean, m)
		}
	}
	return clean
}
