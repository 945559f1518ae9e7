// Package kafkafetch adapts the fetch requests that bypass franz-go's consumer. Users may not rely on this package.
package kafkafetch

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// lastVersionWithNames is the last version of Fetch that identifies topics by name (KIP-516).
const lastVersionWithNames = 12

// Compatible returns req in a form that names its topics if one of them has no id. With an
// inter.broker.protocol.version below 2.8, a broker reports no ids, but still offers the versions that require them.
func Compatible(req *kmsg.FetchRequest) kmsg.Request {
	if slices.ContainsFunc(req.Topics, func(t kmsg.FetchRequestTopic) bool { return t.TopicID == [16]byte{} }) {
		return byName{req}
	}
	return req
}

type byName struct{ *kmsg.FetchRequest }

func (byName) MaxVersion() int16 { return lastVersionWithNames }
