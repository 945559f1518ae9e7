package checkpoint

import "testing"

func TestInvisibleRowBlocksWatermark(t *testing.T) {
	runScript(t, `
		new session of 8 rows start 0/10
		begin 7 final 0/100
		row a
		row b
		commit 0/110
		begin 8 final 0/120
		row c
		commit 0/130
		ack b
		ack a
		ack c
		expect pending a b c
		# Row a is not visible yet, so its update matched nothing.
		settle b
		settle c
		expect confirmable 0/10
		expect pending a
		# All three are in Kafka, so a new session must not produce them again.
		expect list a b c
		# A keepalive confirms nothing while a is unsettled.
		keepalive 0/200
		expect confirmable 0/10
		settle a
		expect confirmable 0/130
		keepalive 0/200
		expect confirmable 0/200
	`)
}

func TestRejectedRowBlocksWatermark(t *testing.T) {
	runScript(t, `
		new session of 8 rows keep start 0/10
		begin 7 final 0/100
		row e1
		commit 0/110
		begin 8 final 0/120
		row e2
		commit 0/130
		# e1 was rejected and e2 acknowledged: nothing is confirmable, and the next session begins with e1.
		ack e2
		expect confirmable 0/10
		expect in flight 1
		expect empty list
	`)
}

func TestPublishedListLagsOneStoredPosition(t *testing.T) {
	runScript(t, `
		new session of 8 rows start 0/10
		begin 7 final 0/100
		row a
		commit 0/110
		begin 8 final 0/120
		row b
		commit 0/130
		ack a
		ack b
		settle a
		expect position 0/100 + 1
		store progress
		expect list from 0/10 + 0
		expect list a b             # a standby may lack the latest position
		settle b
		store progress
		expect position 0/120 + 1
		expect list from 0/100 + 1
		expect list b
		store progress
		expect list from 0/120 + 1
		expect empty list
	`)
}

// The position advances inside a transaction, so sessions make progress even if none of them
// survives until its commit.
func TestPositionAdvancesInsideTransaction(t *testing.T) {
	runScript(t, `
		new session of 4 rows start 0/10
		begin 7 final 0/100
		rows 3 of a
		skip 1
		row b
		ack a0
		ack a1
		ack b
		settle a0
		expect position 0/100 + 1
		expect list a0 a1
		ack a2
		settle a1
		settle a2
		expect position 0/100 + 3
		settle b
		skip 2
		expect position 0/100 + 5
		expect confirmable 0/10
		commit 0/110
		expect confirmable 0/110
	`)
}

// If progress cannot be stored, a full tracker still frees the ring cells of settled rows. A strict
// (exactly-once) tracker frees them only after their LSN was confirmed to PostgreSQL.
func TestLockedStateTableDoesNotBlockSource(t *testing.T) {
	runScript(t, `
		new session of 2 rows start 0/10
		begin 7 final 0/100
		rows 2 of a
		ack a0
		settle a0
		expect room 1
		expect list from 0/100 + 1
		new session of 2 rows strict start 0/10
		begin 7 final 0/100
		rows 2 of a
		ack a0
		settle a0
		expect room 0
		ack a1
		settle a1
		expect room 0
		commit 0/110
		confirm
		expect room 0
		confirm
		expect room 2
		expect list from 0/100 + 2
	`)
}

func TestLockedOutboxAppliesBackPressure(t *testing.T) {
	runScript(t, `
		new session of 4 rows start 0/10
		begin 7 final 0/100
		row a
		commit 0/110
		begin 8 final 0/120
		rows 3 of b
		ack a
		ack b0
		ack b1
		ack b2
		expect in flight 0
		expect room 0               # nothing can be settled: the source stops reading, but still sends status updates
		expect confirmable 0/10
		expect pending a b0 b1 b2
		settle b0
		settle b1
		expect room 0               # the oldest row keeps its cell
		settle a
		expect room 3
		expect confirmable 0/110
		ack again a
		row c
		commit 0/130
		ack c
		settle b2
		settle c
		expect confirmable 0/130
	`)
}

func TestEmptyTransactionsCoalesce(t *testing.T) {
	runScript(t, `
		new session of 1 rows keep start 0/10
		begin 7 final 0/100
		row a
		commit 0/110
		begin 8 final 0/120
		commit 0/130
		begin 9 final 0/140
		skip 5                      # rows of another table
		commit 0/150
		expect confirmable 0/10
		ack a
		expect confirmable 0/150
	`)
}
