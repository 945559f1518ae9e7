package inbox

import "time"

// SetWarnAfter spares a test the minute before a warning.
func (in *Inbox[Tx]) SetWarnAfter(wait time.Duration) { in.warnAfter = wait }
