package child

import (
	"os"
	"syscall"
)

func signalIfOrphaned(attributes *syscall.SysProcAttr, sig os.Signal) {
	attributes.Pdeathsig, _ = sig.(syscall.Signal) // zero is no signal
}
