package delivery

// MemoryCounter makes room in the memory limit of the process for what sessions know about dead letters. Without that
// room, a million blocked keys keep the garbage collector running, which delays all topics. Several relays can share one.
type MemoryCounter interface {
	// AddDeadLetterBytes gets a negative number if memory is released.
	AddDeadLetterBytes(bytes int64)
}

// Both sizes include the garbage collector's headroom.
const (
	bytesPerKey           = 32
	bytesPerRememberedRow = 192 // in Completed or Unblocking
)

// ReserveMemory replaces this relay's reservation with one for so many blocked keys and remembered rows.
func (d *DeadLetters) ReserveMemory(keys, remembered int) {
	const unit = 1 << 20 // spares the counter a call for each dead letter
	bytes := (int64(keys)*bytesPerKey + int64(remembered)*bytesPerRememberedRow) / unit * unit
	if d.memory != nil && bytes != d.reserved {
		d.memory.AddDeadLetterBytes(bytes - d.reserved)
		d.reserved = bytes
	}
}
