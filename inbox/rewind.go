package inbox

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/semaphore"
)

const (
	refreshEvery      = time.Minute            // an idle partition's position must stay younger than Keep
	compareRetryPause = 500 * time.Millisecond // short, because no event of a waiting partition is handled
	positionsTimeout  = 10 * time.Second       // a connection to a lost host would otherwise stop all partitions until TCP gives up
	logStartTimeout   = 5 * time.Second        // for which an unavailable partition can delay the polling of the others
)

// rewinder keeps the partitions' positions in the database, and returns a partition to its stored position if the
// database has lost later events. One goroutine runs it, for which a rebalance never waits.
//
// A partition waits for a comparison with the database when it is assigned, and when a claim finds another server.
type rewinder[Tx any] struct {
	inbox  *Inbox[Tx] // without the limit on transactions
	slots  *semaphore.Weighted
	client *groupClient
	queues *dispatcher
	policy rewindPolicy
	health *health
	log    *slog.Logger

	pruning     atomic.Bool // until the first prune has ended, which can decide where a partition without an offset starts
	lastWarning string
}

// run compares and stores the positions before each periodic commit of the offsets, and whenever a partition waits.
func (r *rewinder[Tx]) run(ctx context.Context) error {
	ticker := time.NewTicker(r.client.commitEvery)
	defer ticker.Stop()

	for {
		var retry <-chan time.Time
		if r.queues.anyWaiting() {
			retry = time.After(compareRetryPause)
		}

		commitDue := false
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-r.queues.compareDue:
		case <-retry:
		case <-ticker.C:
			commitDue = true
		}

		err := r.sync(ctx, r.queues.positions())
		if errors.Is(err, errConnClosed) || ctx.Err() != nil {
			return err
		}
		r.warn(err)

		if commitDue {
			notify(r.client.commitDue)
		}
	}
}

// sync compares and stores positions. What it reads can be outdated for a partition that is assigned after the call.
func (r *rewinder[Tx]) sync(ctx context.Context, positions []*position) error {
	positions, lookupErr := r.lookUpTopics(ctx, positions)

	pruning := r.pruning.Load()
	var db storedPositions
	err := r.withConnection(ctx, func(ctx context.Context) (err error) {
		db, err = r.inbox.readPositions(ctx, r.client.group)
		return err
	})
	r.health.setDatabase(err)
	if isRefusal(err) {
		r.queues.lapse(positions, db.server)
	}
	if err != nil {
		return err
	}

	db.pruning = pruning
	positions, resumeErr := r.resume(ctx, positions, db)
	lookupErr = cmp.Or(lookupErr, resumeErr)

	updates, findings := r.queues.compare(r.client.Client, positions, db, r.policy)
	r.report(findings)
	if len(updates) == 0 {
		return lookupErr
	}

	err = r.withConnection(ctx, func(ctx context.Context) error {
		_, err := r.inbox.on(db.server).positions(ctx, r.client.group, updates...)
		return err
	})
	if isRefusal(err) {
		r.queues.lapse(positions, db.server)
	}
	if err != nil {
		return err
	}

	r.queues.markStored(positions, updates)
	return lookupErr
}

// storeFinally stores the positions at a shutdown, if the database answers promptly. They replace the offsets if those expire.
func (r *rewinder[Tx]) storeFinally(ctx context.Context) {
	advanced := r.queues.positionsWhere(func(p *position) bool { return !p.waiting && p.next != p.receipt.Stored })
	if advanced == nil || r.inbox.singleConn { // a timeout would close the caller's connection
		return
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), storeGrace)
	defer cancel()
	_ = r.sync(ctx, advanced) // the receipts cover what is not stored
}

// withConnection runs query within the limit on transactions. Its timeout excludes the wait for slow handlers.
func (r *rewinder[Tx]) withConnection(ctx context.Context, query func(context.Context) error) error {
	if err := r.slots.Acquire(ctx, 1); err != nil {
		return err
	}
	defer r.slots.Release(1)

	if !r.inbox.singleConn { // pgx closes the connection of a canceled statement
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, positionsTimeout)
		defer cancel()
	}
	return query(ctx)
}

// lookUpTopics returns those of positions whose topic id is known. Before Kafka 2.8, all ids are zero.
func (r *rewinder[Tx]) lookUpTopics(ctx context.Context, positions []*position) ([]*position, error) {
	unknown := func(p *position) bool { return p.topicID == "" } // only this goroutine uses the field
	byTopic := map[string][]*position{}
	for _, p := range positions {
		if unknown(p) {
			byTopic[p.id.topic] = append(byTopic[p.id.topic], p)
		}
	}
	if len(byTopic) == 0 {
		return positions, nil
	}

	response, err := requestMetadata(ctx, r.client.Client, slices.Collect(maps.Keys(byTopic)))
	if err != nil {
		return slices.DeleteFunc(positions, unknown), fmt.Errorf("look up the topics' ids: %w", err)
	}

	for _, topic := range response.Topics {
		if len(topic.Partitions) == 0 {
			continue // it has been deleted, or this broker does not know it yet
		}
		for _, p := range byTopic[*topic.Topic] {
			p.topicID = hex.EncodeToString(topic.TopicID[:])
		}
	}
	return slices.DeleteFunc(positions, unknown), nil
}

// warn logs an error of sync, unless the previous one was the same.
func (r *rewinder[Tx]) warn(err error) {
	if err == nil || errors.Is(err, errServerChanged) {
		r.lastWarning = ""
		return
	}
	if err.Error() == r.lastWarning {
		return
	}
	r.lastWarning = err.Error()

	const (
		waits  = "cannot compare the offsets with the database; will retry"
		lapses = "cannot store the partitions' positions, so the consumer may not rewind after a restore of its database"
	)
	switch state := sqlState(err); {
	case state == pgerrcode.LockNotAvailable:
		r.log.Warn(waits, "error", err, "remedy", "unless a restore is running, end the transaction that locks "+r.inbox.positionTable)
	case state == stateRestoring:
		r.log.Warn(waits, "error", err, "remedy", "unless a restore is running, "+installHint)
	case !isRefusal(err):
		r.log.Warn(waits, "error", err)
	case state == pgerrcode.InsufficientPrivilege:
		r.log.Warn(lapses, "error", err, "remedy", "GRANT EXECUTE ON FUNCTION "+r.inbox.positionFunction+" TO the consumer's role")
	default:
		r.log.Warn(lapses, "error", err, "remedy", installHint)
	}
}

// report logs one line for all partitions with the same verdict.
func (r *rewinder[Tx]) report(findings map[verdict][]string) {
	for v, partitions := range findings {
		r.queues.metrics.rewinds.WithLabelValues(v.result()).Add(float64(len(partitions)))
	}

	const remedy = "if the database has lost events, stop the consumers and reset the group's offsets to a time before the first of them"
	if partitions := findings[rewind]; partitions != nil {
		r.log.Warn("the database is behind the consumer's offsets, as after a restore or failover; rewinding to its positions", "partitions", partitions)
	}
	if partitions := findings[recheck]; partitions != nil {
		r.log.Warn("the database has been restarted or replaced; rewinding to its positions, in case it lacks the last events", "partitions", partitions)
	}
	if partitions := findings[unchecked]; partitions != nil {
		r.log.Warn("the database has been restarted or replaced, and may lack the last events; not rewinding, "+
			"because their claims may have been pruned, Consumer.DisableRewind is set, or kgo.ConsumeResetOffset is not the start",
			"partitions", partitions, "remedy", remedy)
	}
	if partitions := findings[committedByOther]; partitions != nil {
		r.log.Warn("the database is behind offsets that a reset or another program has committed; not rewinding", "partitions", partitions, "remedy", remedy)
	}

	for v, reason := range map[verdict]string{
		otherDatabase:  "the offsets were committed with another database, or the backup is older than the first stored position",
		beforeReset:    "the positions are older than offsets that a reset or another program has committed",
		claimsExpired:  "the positions are older than Consumer.Keep or the limit of a prune, so the claims of later events may have been pruned",
		rewindDisabled: "Consumer.DisableRewind is set",
		resetMaySkip:   "kgo.ConsumeResetOffset is not the start; remove that option to allow later rewinds",
	} {
		if partitions := findings[v]; partitions != nil {
			r.log.Error("the database is behind the consumer's offsets, and may have lost events; not rewinding",
				"reason", reason, "partitions", partitions, "remedy", remedy)
		}
	}
}

// The timestamps with which ListOffsets returns the first offset that Kafka still has, and the one after its last.
const (
	logStart = -2
	logEnd   = -1
)

// listOffsets returns the logStart or logEnd of each partition for which Kafka answers, and one error of the others.
func listOffsets(ctx context.Context, client *kgo.Client, positions []*position, timestamp int64) (map[partitionID]int64, error) {
	ctx, cancel := context.WithTimeout(ctx, logStartTimeout)
	defer cancel()

	request := kmsg.NewPtrListOffsetsRequest()
	for _, p := range positions {
		query := kmsg.NewListOffsetsRequestTopicPartition()
		query.Partition = p.id.number
		query.Timestamp = timestamp
		request.Topics = append(request.Topics, kmsg.ListOffsetsRequestTopic{Topic: p.id.topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{query}})
	}

	offsets := map[partitionID]int64{}
	response, err := request.RequestWith(ctx, client) // after an error, it has the answers of the other brokers
	if response == nil {
		return offsets, err
	}
	for _, topic := range response.Topics {
		for _, p := range topic.Partitions {
			if p.ErrorCode == 0 {
				offsets[partitionID{topic.Topic, p.Partition}] = p.Offset
			}
			err = cmp.Or(err, kerr.ErrorForCode(p.ErrorCode))
		}
	}
	return offsets, err
}
