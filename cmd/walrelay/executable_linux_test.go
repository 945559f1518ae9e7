package main

import (
	"slices"
	"testing"
)

func TestOnlyUnmodifiedFileMappingsAreTrimmed(t *testing.T) {
	entry := func(header, anonymous, swap string) string {
		return header + "\nRss: 64 kB\nAnonymous: " + anonymous + " kB\nSwap: " + swap + " kB\nVmFlags: rd mr mw\n"
	}
	smaps := entry("1000-2000 r-xp 0 fe:00 7 /walrelay", "0", "0") +
		entry("2000-3000 r--p 0 fe:00 7 /walrelay (deleted)", "0", "0") +
		entry("3000-4000 r--p 0 fe:00 7 /walrelay", "4", "0") +
		entry("4000-5000 r--p 0 fe:00 7 /walrelay", "0", "4") +
		entry("5000-6000 rw-p 0 fe:00 7 /walrelay", "0", "0") +
		entry("6000-7000 r--p 0 00:00 0", "0", "0") +
		entry("7000-8000 r-xp 0 00:00 0 [vdso]", "0", "0")
	if got, want := cleanMappings(smaps), []mapping{{0x1000, 0x2000}, {0x2000, 0x3000}}; !slices.Equal(got, want) {
		t.Errorf("got %x, want %x", got, want)
	}
}
