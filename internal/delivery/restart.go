package delivery

// RestartError ends a session on purpose, although its connections work, so that the next session
// can adapt to a change.
type RestartError struct {
	Reason string // the label in walrelay_reconnects_total
	Text   string
}

// Values of RestartError.Reason.
const (
	ReasonGap           = "wal_gap"
	ReasonSchemaChanged = "schema_changed"
	ReasonSubscriber    = "subscriber"
)

func (e *RestartError) Error() string { return e.Text }
