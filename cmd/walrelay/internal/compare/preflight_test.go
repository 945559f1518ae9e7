package compare

import (
	"math"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestDeniedOperations(t *testing.T) {
	const production = 1<<kmsg.ACLOperationDescribe | 1<<kmsg.ACLOperationWrite | 1<<kmsg.ACLOperationRead
	for _, c := range []struct {
		err     *kerr.Error
		allowed int32
		want    string
	}{
		{kerr.TopicAuthorizationFailed, math.MinInt32, "Write Read Describe Delete"},
		{kerr.UnknownTopicOrPartition, 1 << kmsg.ACLOperationDescribe, "Write Read Delete"},
		{kerr.UnknownTopicOrPartition, production, "Delete"},
		{kerr.UnknownTopicOrPartition, production | 1<<kmsg.ACLOperationDelete, ""},
		{kerr.UnknownTopicOrPartition, math.MinInt32, ""},
	} {
		topic := kmsg.MetadataResponseTopic{ErrorCode: c.err.Code, AuthorizedOperations: c.allowed}
		if got := strings.Join(deniedOperations(topic, []string{"Write", "Read", "Describe", "Delete"}), " "); got != c.want {
			t.Errorf("%s with the operations %b: %q, want %q", c.err.Message, c.allowed, got, c.want)
		}
	}
}
