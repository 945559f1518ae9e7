package sink

import (
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/sink/kafkameta"
)

// WritableTopics returns those of the topics that are expected to accept a record now. The caller
// must have events for all of them: the others are looked up in the background, and created if the
// configuration allows it. Such events have waited for KAFKA_UNKNOWN_TOPIC_WAIT before, so later ones do not
// wait again if the broker both denies a write and reports Write as denied.
func (p *Producer) WritableTopics(ctx context.Context, names []string) (writable []string, err error) {
	var open []string
	for _, name := range names {
		t := p.topics.get(name)
		t.wanted.Store(true)
		t.awaited.Store(true)

		switch t.state() {
		case topicOpen:
			open = append(open, name)
		case topicPending:
			p.topics.requestLookup(t)
		}
	}

	// A lookup opens every topic that the user may describe, even without the Write ACL.
	for chunk := range slices.Chunk(open, maxTopicsPerRequest) {
		req := kafkameta.Request(chunk...)
		req.IncludeTopicAuthorizedOperations = true

		resp, err := p.requestMetadata(ctx, req)
		if err != nil {
			return nil, fmt.Errorf("look up the permissions on topics: %w", err)
		}

		for _, r := range resp.Topics {
			switch {
			case r.Topic == nil:
			case r.ErrorCode == kerr.UnknownTopicOrPartition.Code:
				t := p.topics.get(*r.Topic)
				_ = p.reload(t, t.info.Load()) // always ErrPending
			case r.ErrorCode == 0 && allHaveLeaders(&r) && !deniesWrite(r.AuthorizedOperations):
				writable = append(writable, *r.Topic)
			}
		}
	}

	return writable, nil
}

// deniesWrite interprets a topic's authorized operations (KIP-430). The metadata of a topic requires
// Describe, so a broker that omits it does not report operations at all.
func deniesWrite(operations int32) bool {
	return operations&(1<<kmsg.ACLOperationDescribe) != 0 && operations&(1<<kmsg.ACLOperationWrite) == 0
}
