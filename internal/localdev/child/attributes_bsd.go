//go:build unix && !linux

package child

import (
	"os"
	"os/exec"
	"syscall"
)

// setAttributes ignores the parent-death signal, which is used only on Linux. On other systems a
// child runs until Stop or Kill.
func setAttributes(cmd *exec.Cmd, as *Account, _ os.Signal) error {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Credential: credential(as)}
	return nil
}
