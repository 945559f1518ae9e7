package status

// PIDScope is unknown. It serves only to send signals, which Windows lacks.
func PIDScope() string { return "" }
