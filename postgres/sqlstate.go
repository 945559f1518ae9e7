package postgres

// SQLSTATE classes, which are the first two characters of a code. The predicates of pgerrcode do not serve,
// because they omit the codes that a trigger chooses or a later PostgreSQL version adds.
const (
	ClassConnectionException   = "08"
	ClassFeatureNotSupported   = "0A"
	ClassDataException         = "22"
	ClassIntegrityConstraint   = "23"
	ClassExternalRoutine       = "38"
	ClassExternalInvocation    = "39"
	ClassTransactionRollback   = "40"
	ClassSyntaxOrAccessRule    = "42"
	ClassCheckOption           = "44"
	ClassInsufficientResources = "53"
	ClassSystemError           = "58"
	ClassPLpgSQL               = "P0"
)
