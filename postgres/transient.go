package postgres

import "github.com/jackc/pgerrcode"

// IsTransient reports whether a SQLSTATE is expected to clear without an operator.
func IsTransient(code string) bool {
	switch code {
	case pgerrcode.AdminShutdown, pgerrcode.CrashShutdown, pgerrcode.CannotConnectNow,
		pgerrcode.IdleSessionTimeout, pgerrcode.IdleInTransactionSessionTimeout, // the process was suspended
		pgerrcode.ObjectInUse, pgerrcode.LockNotAvailable, // the slot is in use, or the table is locked
		pgerrcode.InsufficientResources, pgerrcode.DiskFull, pgerrcode.OutOfMemory,
		pgerrcode.TooManyConnections, pgerrcode.QueryCanceled,
		pgerrcode.ReadOnlySQLTransaction, // a standby, or a former primary
		pgerrcode.SerializationFailure, pgerrcode.DeadlockDetected:
		return true
	}
	return code[:2] == ClassConnectionException
}
