package writesql

// ReasonColumn is in the dead-letter table of every release. A table without it belongs to the service, and must not be changed.
const ReasonColumn = "letter_reason"
