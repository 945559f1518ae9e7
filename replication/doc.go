// Package replication streams the inserts of an outbox table from a logical replication slot, in commit order. It confirms an LSN
// to PostgreSQL once all earlier rows are published and settled. To settle a row is to mark it as published or delete it. Users
// may rely only on Config.
//
// A Source lasts for the whole process and runs one session at a time. An Opening takes the advisory lock, gets the slot from
// package slotlifecycle, lets a resumer decide where to resume, and assembles the session (session.go). A session has two
// goroutines. If either fails, both end, and the next session has new connections and new parts.
//
// The stream goroutine owns the replication connection. Its loop is stream.step. Each part uses only those above it, apart from
// two callbacks that stream.run passes down:
//
//	producer         sends rows to Kafka, and receives the acknowledgements on the client's goroutine
//	link             reads messages, and sends keepalives and status updates
//	history          knows what earlier sessions, polls and operators have done with a row
//	txnReader        follows the transactions
//	shutdown         reacts to interrupts, and drains the session when it ends
//	rowPath          decodes each row, and decides what to do with it
//	backgroundRetry  publishes dead letters between the rows
//
// The settle goroutine owns the SQL connection. Its loop is settleLoop.step:
//
//	marker           marks or deletes the acknowledged rows, in batches
//	ledger           stores the progress, and approves the LSN that link may confirm
//	serverWatch      checks the server and the table; a new check is a call in its checkServer
//
// Rows pass between the goroutines through a checkpoint.Tracker, and signals through the types of control.go. Package reread
// replaces an event with its row, and package reconcile scans for rows that the stream has missed.
package replication
