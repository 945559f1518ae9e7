package checkpoint

// AfterPublish is the action taken on an outbox row once its event is in Kafka.
type AfterPublish string

const (
	Mark   AfterPublish = "mark"   // mark the row as published
	Delete AfterPublish = "delete" // delete the row
	Keep   AfterPublish = "keep"   // leave the row unchanged
)

// Valid reports whether a is Mark, Delete or Keep.
func (a AfterPublish) Valid() bool { return a == Mark || a == Delete || a == Keep }
