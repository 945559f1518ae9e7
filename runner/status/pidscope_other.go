//go:build !linux && !windows

package status

import (
	"crypto/sha256"
	"encoding/hex"

	"golang.org/x/sys/unix"
)

// PIDScope identifies the running kernel: macOS and the BSDs have no PID namespaces. It is empty
// if unknown.
func PIDScope() string {
	for _, name := range []string{"kern.bootsessionuuid", "kern.boottime"} {
		if boot, err := unix.SysctlRaw(name); err == nil {
			sum := sha256.Sum256(boot)
			return hex.EncodeToString(sum[:16])
		}
	}
	return ""
}
