package walsender

// The type bytes of the messages on a replication connection; see "Message Formats" in the PostgreSQL manual.
const (
	copyBothResponse = 'W'
	CopyData         = 'd'
	CopyDone         = 'c'
	CommandComplete  = 'C'
	ErrorResponse    = 'E'
	NoticeResponse   = 'N'
	ParameterStatus  = 'S'
	ReadyForQuery    = 'Z'
)

// The first byte inside CopyData; see "Streaming Replication Protocol" in the PostgreSQL manual.
const (
	XLogData            = 'w'
	PrimaryKeepalive    = 'k'
	standbyStatusUpdate = 'r'
)
