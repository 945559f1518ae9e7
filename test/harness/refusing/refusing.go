// Package refusing makes kfake reject produce requests.
package refusing

import (
	"bytes"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Contains reports whether any record in the request contains text. Batches must be uncompressed.
func Contains(req *kmsg.ProduceRequest, text string) bool {
	for _, topic := range req.Topics {
		for _, p := range topic.Partitions {
			if bytes.Contains(p.Records, []byte(text)) {
				return true
			}
		}
	}
	return false
}

// Requests fails all batches of each request for which refused returns true. Calls to refused are
// serialized.
func Requests(cluster *kfake.Cluster, why *kerr.Error, refused func(*kmsg.ProduceRequest) bool) {
	cluster.ControlKey(int16(kmsg.Produce), func(req kmsg.Request) (kmsg.Response, error, bool) {
		cluster.KeepControl()
		produce := req.(*kmsg.ProduceRequest)
		if !refused(produce) {
			return nil, nil, false
		}
		return refusal(produce, why), nil, true
	})
}

func refusal(req *kmsg.ProduceRequest, why *kerr.Error) kmsg.Response {
	resp := req.ResponseKind().(*kmsg.ProduceResponse)
	for _, topic := range req.Topics {
		t := kmsg.NewProduceResponseTopic()
		t.Topic = topic.Topic
		t.TopicID = topic.TopicID
		for _, partition := range topic.Partitions {
			p := kmsg.NewProduceResponseTopicPartition()
			p.Partition = partition.Partition
			p.ErrorCode = why.Code
			t.Partitions = append(t.Partitions, p)
		}
		resp.Topics = append(resp.Topics, t)
	}
	return resp
}
