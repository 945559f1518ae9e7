package status

import (
	"crypto/sha256"
	"encoding/hex"
	"os"
)

// PIDScope identifies the running kernel and the PID namespace of this process. A PID refers to
// the same process for two programs only if their scopes are equal. It is empty if unknown.
func PIDScope() string {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return ""
	}

	namespace, err := os.Readlink("/proc/self/ns/pid")
	if err != nil {
		return ""
	}

	sum := sha256.Sum256(append(boot, namespace...))
	return hex.EncodeToString(sum[:16])
}
