//go:build !linux

package child

import (
	"os"
	"syscall"
)

// signalIfOrphaned does nothing, so a child runs until Stop or Kill.
func signalIfOrphaned(*syscall.SysProcAttr, os.Signal) {}
