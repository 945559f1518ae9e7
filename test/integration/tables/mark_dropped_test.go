package tables

import "testing"

const (
	resendsAll    = "adding it again resends all rows, after newer events"
	droppedManual = "docs/operate/migrations.md#a-dropped-column"
	dropMarks     = "ALTER TABLE outbox DROP published_at, DROP walrelay_order"
	createdColumn = ", created_at timestamptz NOT NULL DEFAULT now()"
)

// The test follows the steps of the manual.
func TestDroppedMarkColumnIsRestoredWithoutResending(t *testing.T) {
	t.Parallel()
	for _, delivery := range []string{"at-least-once", "exactly-once"} {
		t.Run(delivery, func(t *testing.T) {
			o := newMarkOutbox(t, uuidColumn+createdColumn, "", "RELAY_DELIVERY="+delivery)
			o.adopt(o.command(0, "migrate", "mark", "--retention", "24h"))
			relay := o.stream()
			bypassed := o.DB.Text(t, "INSERT INTO outbox (payload, aggregate_id, published_at) VALUES ('5', 'c', now()) RETURNING id")
			o.insert(1, 2)
			o.exec("INSERT INTO outbox (payload, aggregate_id, topic) VALUES ('6', 'b', 'not a topic')")
			o.await("4", "SELECT count(published_at) FROM outbox")
			relay.Stop(t)

			o.exec("UPDATE outbox SET published_at = NULL WHERE payload = '5'") // the stream has no updates
			o.exec(dropMarks)
			o.insert(3, 3)
			o.exec("INSERT INTO outbox (payload, aggregate_id) VALUES ('7', 'b')")
			for _, output := range []string{o.expectExitCode(1, o.startRelay()), o.command(1, "doctor"), o.command(0, "migrate", "mark", "--print")} {
				containsWords(t, output, resendsAll, "RELAY_AFTER_PUBLISH=keep", droppedManual)
			}

			o.set("RELAY_AFTER_PUBLISH=keep", "RELAY_MODE=wal", "RELAY_KEEP_DEAD_LETTERS=true", "OUTBOX_RETENTION=0")
			relay = o.stream()
			o.expect(1, 2, 3)

			output := o.command(0, "migrate", "mark")
			lacks(t, output, resendsAll)
			o.adopt(output)
			relay.Stop(t)
			relay = o.leaveKeep()
			o.insert(4, 4)
			o.expect(1, 2, 3, 4)

			containsWords(t, o.command(1, "audit"), bypassed)
			o.command(0, "replay", "--event-id", bypassed)
			o.command(0, "audit", "--strict")
			relay.Stop(t)

			o.exec("UPDATE outbox SET published_at = now() - interval '2 days' WHERE payload = '1'")
			o.set("OUTBOX_RETENTION=24h")
			o.stream()
			o.exec("UPDATE outbox_dead_letter SET topic = NULL")
			o.command(0, "dead-letter", "retry")
			o.await("0", "SELECT count(*) FROM outbox WHERE payload = '1' OR published_at IS NULL")
			o.expect(sequence(1, 7)...)
		})
	}
}

func TestDroppedMarkColumnOfAShardedTableResends(t *testing.T) {
	o := newMarkOutbox(t, uuidColumn, "")
	o.adopt(o.command(0, "migrate", "mark"))
	o.set("RELAY_SHARDS=2", "RELAY_MODE=polling")
	relay := o.relay()
	o.insert(1, 2)
	o.await("2", "SELECT count(published_at) FROM outbox")
	relay.Stop(t)

	o.exec(dropMarks)
	containsWords(t, o.command(1, "doctor"), resendsAll)
	containsWords(t, o.command(0, "migrate", "mark"), resendsAll, droppedManual)
	o.relay()
	o.expect(1, 2, 1, 2)
}

func TestOnlyTheColumnThatSelectsPendingRowsResends(t *testing.T) {
	o := newStatusOutbox(t)
	o.expectEvents(o.relay(), []int{1})
	o.exec(dropMarks)
	lacks(t, o.command(0, "migrate", "mark"), resendsAll)

	o.set("OUTBOX_PENDING=misspelt=NEW")
	lacks(t, o.expectExitCode(1, o.startRelay()), resendsAll)

	o.set("OUTBOX_PENDING=status=NEW")
	o.exec("ALTER TABLE outbox DROP status")
	containsWords(t, o.expectExitCode(1, o.startRelay()), resendsAll, droppedManual)
	containsWords(t, o.command(1, "migrate", "mark"), resendsAll, droppedManual)
}

// The relay leaves keep earlier than the manual says: a row without the column still waits in the slot, and its key is blocked.
func TestDroppedStatusColumnIsRestoredWithoutResending(t *testing.T) {
	t.Parallel()
	for _, delivery := range []string{"at-least-once", "exactly-once"} {
		t.Run(delivery, func(t *testing.T) {
			const status = "status text NOT NULL DEFAULT 'NEW'"
			marking := []string{"RELAY_AFTER_PUBLISH=mark", "OUTBOX_PENDING=status=NEW,target=kafka", "OUTBOX_PUBLISHED=status=SENT", "RELAY_DELIVERY=" + delivery}
			o := newMarkOutbox(t, uuidColumn+createdColumn+", target text DEFAULT 'kafka', "+status, "", marking...)
			relay := o.stream()
			o.insert(1, 2)
			o.exec("INSERT INTO outbox (payload, aggregate_id, topic) VALUES ('4', 'b', 'not a topic')")
			o.await("3", "SELECT count(*) FROM outbox WHERE status = 'SENT'")
			relay.Stop(t)

			o.exec("ALTER TABLE outbox DROP status")
			o.exec("INSERT INTO outbox (payload, target) VALUES ('99', 'email')")
			o.insert(3, 3)
			o.set("RELAY_AFTER_PUBLISH=keep", "OUTBOX_PENDING=target=kafka", "OUTBOX_PUBLISHED=")
			relay = o.stream()
			o.expect(1, 2, 3)
			relay.Stop(t)

			o.exec("INSERT INTO outbox (payload, aggregate_id) VALUES ('5', 'b')")
			o.exec("ALTER TABLE outbox ADD " + status)
			o.set(marking...)
			o.adopt(o.command(0, "migrate", "mark"))
			o.leaveKeep()
			o.await("2", "SELECT count(*) FROM outbox_dead_letter")

			o.exec("UPDATE outbox_dead_letter SET topic = NULL")
			o.command(0, "dead-letter", "retry")
			o.expect(sequence(1, 5)...)
		})
	}
}

// The test follows the manual. The relay with keep reads every row without a status, and so applies the rest of the condition.
func TestRestoringAStatusColumnSendsNoExcludedRow(t *testing.T) {
	t.Parallel()
	for _, delivery := range []string{"at-least-once", "exactly-once"} {
		t.Run(delivery, func(t *testing.T) {
			const status = "status text NOT NULL DEFAULT 'NEW'"
			marking := []string{"RELAY_AFTER_PUBLISH=mark", "OUTBOX_PENDING=status=NEW,target=kafka", "OUTBOX_PUBLISHED=status=SENT", "RELAY_DELIVERY=" + delivery}
			o := newMarkOutbox(t, uuidColumn+createdColumn+", target text DEFAULT 'kafka', "+status, "", marking...)
			relay := o.stream()
			o.insert(1, 1)
			o.await("1", "SELECT count(*) FROM outbox WHERE status = 'SENT'")
			relay.Stop(t)

			o.exec("ALTER TABLE outbox DROP status")
			o.set("RELAY_AFTER_PUBLISH=keep", "OUTBOX_PENDING=target=kafka", "OUTBOX_PUBLISHED=")
			relay = o.stream()
			o.exec("INSERT INTO outbox (payload, target) VALUES ('99', 'email')")
			o.exec("INSERT INTO outbox (payload) VALUES ('2'); DELETE FROM outbox WHERE payload = '2'")
			o.exec("ALTER TABLE outbox ADD " + status)
			o.insert(3, 3)
			o.expect(1, 2, 3)
			relay.Stop(t)

			o.set(marking...)
			o.adopt(o.command(0, "migrate", "mark"))
			o.leaveKeep()
			o.insert(4, 4)
			o.expect(1, 2, 3, 4)
		})
	}
}

func TestPollingResendsTheHistoryBeforeNewerEvents(t *testing.T) {
	o := newMarkOutbox(t, uuidColumn+createdColumn, "")
	o.adopt(o.command(0, "migrate", "mark"))
	relay := o.stream()
	o.insert(1, 1)
	o.await("1", "SELECT count(published_at) FROM outbox")
	relay.Stop(t)

	o.exec(dropMarks)
	o.insert(2, 2)
	o.adopt(o.command(0, "migrate", "mark"))
	o.set("RELAY_MODE=polling")
	relay = o.relay()
	o.await("2", "SELECT count(published_at) FROM outbox")
	relay.Stop(t)

	o.set("RELAY_MODE=auto")
	o.stream()
	o.insert(3, 3)
	o.expect(1, 1, 2, 3)
}

func TestRenamedMarkColumnIsSuggested(t *testing.T) {
	o := newMarkOutbox(t, uuidColumn+", published_at timestamptz", "", "RELAY_AFTER_PUBLISH=mark")
	o.stream().Stop(t)
	o.exec("ALTER TABLE outbox RENAME published_at TO sent_at")
	containsWords(t, o.expectExitCode(1, o.startRelay()), "OUTBOX_COLUMN_PUBLISHED_AT=sent_at")
}

func TestKeepAfterPollingNamesTheDroppedColumn(t *testing.T) {
	o := newMarkOutbox(t, uuidColumn+createdColumn, "")
	o.adopt(o.command(0, "migrate", "mark"))
	o.set("RELAY_MODE=polling")
	relay := o.relay()
	o.insert(1, 1)
	o.await("1", "SELECT count(published_at) FROM outbox")
	relay.Stop(t)

	o.exec(dropMarks)
	o.insert(2, 2)
	o.set("RELAY_AFTER_PUBLISH=keep", "RELAY_MODE=wal")
	for _, output := range []string{o.expectExitCode(1, o.startRelay()), o.command(1, "doctor")} {
		containsWords(t, output, `restore the column "published_at"`, droppedManual)
	}

	o.set("RELAY_AFTER_PUBLISH=mark", "RELAY_MODE=polling")
	o.command(0, "migrate", "mark")
	o.relay()
	o.expect(1, 1, 2)
}

// The row for another target waits in the slot without a status, so the relay polls first.
func TestDroppedStatusColumnIsRestoredFromTheMarks(t *testing.T) {
	const status = "status text NOT NULL DEFAULT 'NEW'"
	o := newMarkOutbox(t, uuidColumn+createdColumn+", target text DEFAULT 'kafka', "+status, "",
		"RELAY_AFTER_PUBLISH=mark", "OUTBOX_PENDING=status=NEW,target=kafka", "OUTBOX_PUBLISHED=status=SENT")
	o.adopt(o.command(0, "migrate", "mark", "--retention", "24h"))
	relay := o.stream()
	o.insert(1, 2)
	o.await("2", "SELECT count(published_at) FROM outbox")
	relay.Stop(t)

	o.exec("ALTER TABLE outbox DROP status")
	o.exec("INSERT INTO outbox (payload, target) VALUES ('99', 'email')")
	o.insert(3, 3)
	o.exec("ALTER TABLE outbox ADD " + status + "; UPDATE outbox SET status = 'SENT' WHERE published_at IS NOT NULL")
	o.command(0, "migrate", "mark")
	o.set("RELAY_MODE=polling")
	relay = o.relay()
	o.await("3", "SELECT count(published_at) FROM outbox")
	relay.Stop(t)

	o.set("RELAY_MODE=auto")
	o.stream()
	o.insert(4, 4)
	o.expect(1, 2, 3, 4)
}

// The test follows the manual. A deleted row and an excluded one wait in the slot without a status.
func TestMarksStandInForADroppedStatusColumn(t *testing.T) {
	const status = "status text NOT NULL DEFAULT 'NEW'"
	marking := []string{"RELAY_AFTER_PUBLISH=mark", "OUTBOX_PENDING=status=NEW,target=kafka", "OUTBOX_PUBLISHED=status=SENT"}
	o := newMarkOutbox(t, uuidColumn+createdColumn+", target text DEFAULT 'kafka', "+status, "", marking...)
	o.adopt(o.command(0, "migrate", "mark", "--retention", "24h"))
	o.set("RELAY_MODE=wal")
	relay := o.stream()
	o.insert(1, 1)
	o.await("1", "SELECT count(published_at) FROM outbox")
	relay.Stop(t)

	o.exec("ALTER TABLE outbox DROP status")
	o.exec("INSERT INTO outbox (payload) VALUES ('2'); DELETE FROM outbox WHERE payload = '2'")
	o.exec("INSERT INTO outbox (payload, target) VALUES ('99', 'email')")
	o.set("OUTBOX_PENDING=published_at,target=kafka", "OUTBOX_PUBLISHED=")
	relay = o.stream()
	o.exec("ALTER TABLE outbox ADD " + status)
	o.insert(3, 3)
	o.await("2", "SELECT count(published_at) FROM outbox")
	relay.Stop(t)

	o.exec("UPDATE outbox SET status = 'SENT' WHERE published_at IS NOT NULL")
	o.set(marking...)
	o.command(0, "migrate", "mark")
	o.insert(4, 4)
	o.stream()
	o.expect(1, 2, 3, 4)
}

// The WAL's copy of the deleted row has no status, and so does not meet the pending condition.
func TestDeletedRowWithoutAStatusGetsADeadLetter(t *testing.T) {
	t.Parallel()
	for _, setting := range []string{"RELAY_DELIVERY=at-least-once", "RELAY_DELIVERY=exactly-once", "RELAY_AFTER_PUBLISH=delete", "RELAY_SHARDS=2"} {
		t.Run(setting, func(t *testing.T) {
			const status = "status text NOT NULL DEFAULT 'NEW'"
			o := newMarkOutbox(t, uuidColumn+createdColumn+", "+status, "",
				"RELAY_AFTER_PUBLISH=mark", "OUTBOX_PENDING=status=NEW", "OUTBOX_PUBLISHED=status=SENT", setting)
			relay := o.stream()
			o.insert(1, 1)
			o.await("0", "SELECT count(*) FROM outbox WHERE status = 'NEW'")
			relay.Stop(t)

			o.exec("ALTER TABLE outbox DROP status")
			o.exec("INSERT INTO outbox (payload) VALUES ('2'); DELETE FROM outbox WHERE payload = '2'")
			o.insert(3, 3)
			o.exec("ALTER TABLE outbox ADD " + status + "; UPDATE outbox SET status = 'SENT' WHERE payload = '1'")
			o.command(0, "migrate", "mark")
			relay = o.stream()
			o.insert(4, 4)
			o.await("2 3 4", "SELECT string_agg(payload::text, ' ' ORDER BY letter) FROM outbox_dead_letter")
			relay.Stop(t)

			o.stream()
			o.command(0, "dead-letter", "retry")
			o.expect(1, 2, 3, 4)
		})
	}
}
