package postgres

import "walrelay/postgres/searchpath"

// DoBlock returns a DO statement. Its quotes do not occur in the body, whose names can contain dollar signs.
func DoBlock(body string) string {
	quote := searchpath.DollarQuote("walrelay", body)
	return "DO " + quote + " " + body + " " + quote
}

// LockBrieflySQL returns the statements with which a transaction excludes all users of a table, whose name
// is quoted. Writers queue behind a request for that lock, so it fails after 400 ms. The first lock
// blocks no writer, and waits long enough for PostgreSQL to cancel an autovacuum.
func LockBrieflySQL(table string) []string { return lockBriefly(table, "ACCESS EXCLUSIVE") }

// LockOutWritersSQL is like LockBrieflySQL, but neither waits for readers nor blocks them.
func LockOutWritersSQL(table string) []string { return lockBriefly(table, "SHARE") }

func lockBriefly(table, mode string) []string {
	return []string{
		"SET LOCAL lock_timeout = '5s'", "LOCK TABLE " + table + " IN SHARE UPDATE EXCLUSIVE MODE",
		"SET LOCAL lock_timeout = '400ms'", "LOCK TABLE " + table + " IN " + mode + " MODE",
	}
}
