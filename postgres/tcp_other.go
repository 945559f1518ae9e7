//go:build !linux

package postgres

import "syscall"

// userTimeout does nothing, because TCP_USER_TIMEOUT is specific to Linux. TCP keepalive detects
// dead peers instead.
func userTimeout(string, string, syscall.RawConn) error { return nil }
