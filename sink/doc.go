// Package sink publishes records to Kafka and reports the result of each.
// Users may rely only on Config, and on the types and values of its settings.
//
// Every record that Produce accepts is reported once: as acknowledged by all in-sync replicas, or
// as failed. Records with the same key reach their partition in the order of the Produce calls.
// Predictable broker rejections are detected before the record is sent.
//
// # Goroutines
//
// A record passes from the caller of [Producer.Produce] to the franz-go client (kgo), and its result
// returns on another goroutine. [Producer.Run] starts those that are named after a function.
//
//	Goroutine         Job
//	----------------  ---------------------------------------------------------------------------
//	The caller        Validates a record against its topic's cached metadata, and submits it. If
//	                  there is none, it requests a lookup and gets ErrPending.
//	kgo's callbacks   Receive each record's result. With at-least-once, they call the Acker, and
//	                  submit the records that have waited for a quiet partition.
//	topics.run        Looks up and creates topics, loads schemas, and replaces the client.
//	flusher.run       With at-least-once, decides when to send the batches that are not full.
//	transactions.run  With exactly-once, passes the submitted records to kgo, commits them with
//	                  a checkpoint, and calls their Ackers.
//	watchdog          Logs missing acknowledgements, and detects a stalled client.
//	monitor           Asks Kafka for new partitions, and for a transaction that cannot end.
//	ping              At the start, contacts a broker until one responds.
//	seeds.Run         At the start, checks that the bootstrap addresses belong to one cluster.
//	                  Leaves out those that hang.
//
// # A topic's transitions
//
// The state is that of topic.info, which Produce reads without a lock. Anyone may discard the
// metadata, but only topics.run stores it.
//
//	From        To          When
//	----------  ----------  ---------------------------------------------------------------------
//	(unknown)   pending     The first record names the topic.
//	pending     open        A lookup finds or creates the topic. Its queued records go first.
//	pending     unwritable  It has been missing or denied for KAFKA_UNKNOWN_TOPIC_WAIT, or its
//	                        name is invalid. During a series of such topics, there is no wait.
//	open        pending     The broker rejects a record or denies a write; outdated metadata would
//	                        reject a record; a schema must be loaded; or a refresh finds that the
//	                        topic is gone.
//	unwritable  open        A later lookup finds the topic. After a denied write, only another
//	                        write can show whether that is fixed, so it reopens after a delay.
//
// While a topic is pending, Produce returns ErrPending. With at-least-once, the caller can then
// leave the record in the topic's queue, so that other topics proceed. An unwritable topic rejects
// its records at once. After a record has failed, its generation also fails the topic's later records,
// which would otherwise overtake it; see order.go. After a silence, a partition's first record is sent
// alone; see quiet.go.
//
// # Replacing the client
//
// kgo can neither forget a topic safely nor cancel a batch whose outcome is unknown, so the remedy
// for both is a new client; see replace.go. To drain is to admit no record, and to wait for the
// results of those in flight. Records that are still in flight when the client closes fail with class
// Session, and the relay sends them again.
//
//	Reason                                     Detected by          At-least-once
//	-----------------------------------------  -------------------  ------------------------------
//	A topic was recreated, or its partitions   replaceStaleClient   Drains.
//	or limits have changed
//	kgo keeps refreshing the metadata of a     refreshFailures      Drains.
//	deleted or denied topic
//	The broker has denied a producer id        recoverProducerID    Drains.
//	The broker has forgotten the producer id   replaceForgottenID   Drains while records complete.
//	A topic is paused or unavailable           Producer.Abandon     Drains while records complete.
//	The client has stalled                     watchdog             Does not wait.
//	A session has ended with records in        Producer.GiveBack    Does not wait.
//	flight
//
// For the first two reasons, a [Shared] producer also drains only while records complete, because one
// unavailable partition must not block all lanes. It postpones any replacement of that kind while an
// unanswered request could still write the records of a lane that has not abandoned them.
//
// With exactly-once, a new client could fence the leader. These reasons therefore only fail the
// session, and [Producer.Resume] creates the client while the relay holds the advisory lock. Until then,
// a client that produces nothing may replace a closed one; see discardClient. Only the new epoch after
// a resent commit is taken within a session; see epoch.go and bootstrap.go.
package sink
