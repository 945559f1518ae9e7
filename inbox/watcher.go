package inbox

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	probeEvery = 5 * time.Second
	// A problem is logged when the second probe finds it, so two of these must fit into the 30 seconds that the manual promises.
	probeTimeout = 10 * time.Second
	// kgoMetadataMaxAge is kgo's default, with which a new topic or partition would wait for five minutes.
	kgoMetadataMaxAge = 5 * time.Minute
)

var (
	errNoTopic = errors.New("it does not exist")
	errNoMatch = errors.New("no topic matches it")
)

// problems are the errors of topics, patterns and brokers, by a subject such as "topic orders".
type problems map[string]error

// watcher reports what kgo retries in silence: missing topics and unreachable brokers. One goroutine runs it.
type watcher struct {
	client *groupClient
	topics *subscription
	queues *dispatcher
	health *health
	every  time.Duration
	log    *slog.Logger

	last   problems
	logged map[string]bool
}

func (w *watcher) run(ctx context.Context) error {
	w.logged = map[string]bool{}
	return newSchedule(w.every).run(ctx, func(ctx context.Context) error {
		found, unready := w.probe(ctx)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		w.health.setKafka(unready)
		w.report(found)

		// Lowering the option instead would make kgo reject a caller's larger MetadataMinAge.
		if w.client.OptValue(kgo.MetadataMaxAge) == kgoMetadataMaxAge {
			w.client.ForceMetadataRefresh()
		}
		if unready == nil {
			w.queues.checkIdle(ctx, w.client.Client)
		}
		return nil
	})
}

// probe returns the present problems, and one that makes the consumer unready. A missing topic does that only if there is
// no other, because the name of a deleted one stays subscribed for its dead letters.
func (w *watcher) probe(ctx context.Context) (found problems, unready error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	names := w.topics.current()
	response, err := requestMetadata(ctx, w.client.Client, names)
	if err != nil {
		subject := "brokers " + strings.Join(w.client.OptValue(kgo.SeedBrokers).([]string), ",")
		found = problems{}
		maps.Copy(found, w.last) // they may not have ended
		found[subject] = err
		return found, fmt.Errorf("%s: %w", subject, err)
	}

	found = problems{}
	leaders := map[int32]bool{}
	for _, topic := range response.Topics {
		if err := topicError(topic); err != nil {
			found["topic "+*topic.Topic] = err
		}
		for _, p := range topic.Partitions {
			leaders[p.Leader] = true
		}
	}
	for _, pattern := range w.topics.patterns {
		if !slices.ContainsFunc(names, pattern.MatchString) {
			found["pattern "+pattern.String()] = errNoMatch
		}
	}
	maps.Copy(found, w.ping(ctx, slices.DeleteFunc(response.Brokers, func(b kmsg.MetadataResponseBroker) bool { return !leaders[b.NodeID] })))

	for _, subject := range slices.Sorted(maps.Keys(found)) {
		if err := found[subject]; len(leaders) == 0 || (err != errNoTopic && err != errNoMatch) {
			return found, fmt.Errorf("%s: %w", subject, err)
		}
	}
	return found, nil
}

func topicError(topic kmsg.MetadataResponseTopic) error {
	if topic.ErrorCode == kerr.UnknownTopicOrPartition.Code {
		return errNoTopic
	}
	for _, p := range topic.Partitions {
		if p.Leader < 0 {
			return fmt.Errorf("partition %d has no leader", p.Partition)
		}
	}
	return kerr.ErrorForCode(topic.ErrorCode)
}

// ping returns the problems of brokers, whose advertised addresses can be unreachable although the seeds answer.
func (w *watcher) ping(ctx context.Context, brokers []kmsg.MetadataResponseBroker) problems {
	errs := make([]error, len(brokers))
	var requests sync.WaitGroup
	for i, b := range brokers {
		requests.Go(func() {
			_, errs[i] = w.client.Broker(int(b.NodeID)).RetriableRequest(ctx, &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{}})
		})
	}
	requests.Wait()

	found := problems{}
	for i, b := range brokers {
		if errs[i] != nil {
			found["broker "+net.JoinHostPort(b.Host, strconv.Itoa(int(b.Port)))] = errs[i]
		}
	}
	return found
}

// report logs the problems that two probes in a row have found, and their end.
func (w *watcher) report(found problems) {
	for subject, err := range found {
		if w.last[subject] != nil && !w.logged[subject] {
			w.logged[subject] = true
			w.log.Warn("the consumer cannot read from kafka; will retry", "subject", subject, "error", err)
		}
	}

	for subject := range w.logged {
		if found[subject] == nil {
			delete(w.logged, subject)
			w.log.Info("the consumer can read from kafka again", "subject", subject)
		}
	}
	w.last = found
}

// requestMetadata describes topics without creating them.
func requestMetadata(ctx context.Context, client *kgo.Client, topics []string) (*kmsg.MetadataResponse, error) {
	request := kmsg.NewPtrMetadataRequest()
	request.Topics = []kmsg.MetadataRequestTopic{} // nil would request all
	for _, topic := range topics {
		request.Topics = append(request.Topics, kmsg.MetadataRequestTopic{Topic: &topic})
	}
	return request.RequestWith(ctx, client)
}
