package replication

// KeptRows is the progress of one session through the rows that RELAY_AFTER_PUBLISH=keep has published.
type KeptRows struct {
	Marked   int64
	Percent  int64  // of the table's pages that it has read
	Locked   int    // rows of the last batch that other transactions had locked
	WaitsFor string // completes "it waits for …"; empty while it works
}

// KeptRows returns the progress of a session that marks those rows, or nil.
func (src *Source) KeptRows() *KeptRows { return src.keptRows.Load() }
