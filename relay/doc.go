// Package relay publishes a PostgreSQL outbox table to Kafka:
//
//	o := relay.DefaultOptions()
//	o.Database = "postgres://walrelay@localhost/shop"
//	o.Kafka.Brokers = []string{"localhost:9092"}
//	o.Registry = prometheus.DefaultRegisterer
//	r, err := relay.New(o)
//	err = r.Run(ctx)
//
// Most services embed it through package runner, which adds the variables, migrations and HTTP routes of the command.
//
// Users may rely on [DefaultOptions], [New], [Options], [Config] and its values, [FatalError], and the methods Run,
// Monitor, Ready and Status of [Relay]. Only the JSON form of a [Status] is stable.
//
// # Sessions
//
// The relay connects a source (logical replication or polling) to the router and the Kafka sink. It runs one session of the
// source at a time: a session connects, takes the table's advisory lock and publishes until an error. To settle a row is to
// mark it as published or to delete it. sessionLoop is a state machine, whose transitions are the pure functions in decide.go:
//
//  1. Run a session of the active source. decideMode then keeps the mode, or calls for a switch at once.
//  2. Drain the records in flight, and diagnose the error. A session that a gate has refused needs neither.
//  3. decideNext ends the loop after a shutdown, or with an error that needs an operator. Otherwise the loop returns to step 1:
//     at once, after a fallback to polling, or after waiting for a backoff, a successor, the settings or walrelay reshard.
//
// Other goroutines learn from activity what the loop is doing. They run the periodic checks in checks.go, and report the status.
package relay
