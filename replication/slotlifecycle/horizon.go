package slotlifecycle

import (
	"github.com/jackc/pglogrepl"

	"walrelay/postgres/state"
)

// nextHorizon is a state.Horizon that does not hold yet. It holds once all older transactions have
// ended while the publication was intact, and the stream has delivered them.
type nextHorizon struct {
	horizon state.Horizon
	ended   pglogrepl.LSN // follows the commits of the older transactions; 0 while one is running
}

// observe takes a sample after which the publication was found intact.
func (n *nextHorizon) observe(t state.Transactions) {
	if n.horizon.XID == 0 {
		n.horizon = t.Next
	}
	if n.ended == 0 && t.Oldest >= n.horizon.XID {
		n.ended = t.End
	}
}

// advance returns the horizon of a stream that had the horizon last and has delivered everything before lsn.
func (n *nextHorizon) advance(last state.Horizon, lsn pglogrepl.LSN) state.Horizon {
	if n.ended == 0 || lsn < n.ended {
		return last
	}
	reached := n.horizon
	*n = nextHorizon{}
	return reached
}
