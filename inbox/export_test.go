package inbox

import "time"

// SetWarnAfter spares a test the minute before a warning.
func (in *Inbox[Tx]) SetWarnAfter(wait time.Duration) { in.warnAfter = wait }

// SetProbeEvery spares a test the seconds between two checks of the servers.
func (in *Inbox[Tx]) SetProbeEvery(interval time.Duration) { in.probeEvery = interval }
