package inbox

import (
	"context"
	"encoding/json"

	"github.com/jackc/pgerrcode"
)

// positionKey identifies a row of inbox_position among those of a consumer and a group.
type positionKey struct {
	Topic     string `json:"topic"`
	TopicID   string `json:"topic_id"`
	Partition int32  `json:"partition"`
}

func (p *position) key() positionKey { return positionKey{p.id.topic, p.topicID, p.id.number} }

// positionUpdate is an element of the last argument of inbox_positions.
type positionUpdate struct {
	positionKey
	Offset int64 `json:"offset"`
	// Reset allows the position to decrease, which the late update of a former owner must not cause.
	Reset bool `json:"reset"`

	leaderEpoch int32
}

// storedPositions is the result of inbox_positions.
type storedPositions struct {
	Database string `json:"database"`
	Now      int64  `json:"now"`
	Rows     []struct {
		positionKey
		checkpoint
		Pruned bool `json:"pruned"`
	} `json:"positions"`

	server  serverID
	owner   string // see ownerID
	byKey   map[positionKey]checkpoint
	pruned  map[positionKey]bool // a prune has deleted claims of the consumer since the row was inserted
	pruning bool                 // the consumer's first prune may be running
}

func (s storedPositions) find(p *position) (checkpoint, bool) {
	if c, found := s.byKey[p.key()]; found {
		return c, true
	}
	return checkpoint{Offset: noOffset}, false
}

// readPositions is positions without updates. After a refusal, the result has only the server that has refused. The end of a
// restore can fail a waiting statement, and the first refusal could then be attributed to the restored database.
//
// A role that lacks a privilege gets no server. It may be unable to identify one, or its pool may span several.
func (in *Inbox[Tx]) readPositions(ctx context.Context, group string) (storedPositions, error) {
	stored, err := in.positions(ctx, group)
	if !isRefusal(err) || sqlState(err) == pgerrcode.InsufficientPrivilege {
		return stored, err
	}

	server, err := in.identify(ctx)
	if err != nil {
		return storedPositions{}, err
	}
	stored, err = in.on(server).positions(ctx, group)
	stored.server = server
	return stored, err
}

// positions stores updates, and returns all positions of the consumer in group.
func (in *Inbox[Tx]) positions(ctx context.Context, group string, updates ...positionUpdate) (storedPositions, error) {
	stored := storedPositions{owner: ownerID(in.consumer, group), byKey: map[positionKey]checkpoint{}, pruned: map[positionKey]bool{}}
	argument, _ := json.Marshal(append([]positionUpdate{}, updates...)) // cannot fail for these types

	var result string
	err := in.begin(ctx, func(tx Tx) (err error) {
		stored.server, err = in.callAndIdentify(ctx, tx, &result, in.calls.positions, in.consumer, group, string(argument))
		return markRefusal(err)
	})
	if err != nil {
		return storedPositions{}, err
	}
	if err := json.Unmarshal([]byte(result), &stored); err != nil {
		return storedPositions{}, refusal{err}
	}

	for _, row := range stored.Rows {
		stored.byKey[row.positionKey] = row.checkpoint
		stored.pruned[row.positionKey] = row.Pruned
	}
	return stored, nil
}
