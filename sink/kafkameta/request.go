// Package kafkameta builds Kafka's metadata requests. Users may not rely on this package.
package kafkameta

import "github.com/twmb/franz-go/pkg/kmsg"

// Request asks for the cluster's id, its brokers and the given topics. It does not let the broker create a missing topic,
// which would ignore the KAFKA_TOPIC_* settings.
func Request(topics ...string) *kmsg.MetadataRequest {
	req := kmsg.NewPtrMetadataRequest()
	req.AllowAutoTopicCreation = false

	req.Topics = make([]kmsg.MetadataRequestTopic, len(topics)) // nil would request all topics
	for i := range topics {
		req.Topics[i].Topic = &topics[i]
	}
	return req
}
