package inbox

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
)

// serverSQL is a text that changes whenever the database may have lost commits. Besides the server's start time, it has the path of
// the positions' table, whose name is parameter n, because a database can be restored on a running server.
func serverSQL(n int) string {
	return fmt.Sprintf("pg_catalog.concat(extract(epoch FROM pg_catalog.pg_postmaster_start_time()), ' ', "+
		"pg_catalog.pg_relation_filepath(pg_catalog.to_regclass($%d::pg_catalog.text)))", n)
}

// on returns a copy of the inbox that writes only on that server, and otherwise fails with errServerChanged.
func (in *Inbox[Tx]) on(server string) *Inbox[Tx] {
	bound := *in
	bound.server = server
	return &bound
}

// call runs a SELECT that returns one value, and checks the server if the inbox is bound to one.
func (in *Inbox[Tx]) call(ctx context.Context, tx Tx, result any, query string, args ...any) error {
	if in.server == "" {
		return in.row(ctx, tx, query, args...).Scan(result)
	}
	_, err := in.callAndIdentify(ctx, tx, result, query, args...)
	return err
}

// callAndIdentify is call, and returns the server. A separate statement would cost a round trip, and a proxy might send it to a standby.
func (in *Inbox[Tx]) callAndIdentify(ctx context.Context, tx Tx, result any, query string, args ...any) (server string, err error) {
	args = append(args, in.positionTable)
	query = "SELECT " + serverSQL(len(args)) + "," + strings.TrimPrefix(query, "SELECT")
	if err := in.row(ctx, tx, query, args...).Scan(&server, result); err != nil {
		return "", err
	}
	if in.server != "" && server != in.server {
		return "", errServerChanged
	}
	return server, nil
}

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
	} `json:"positions"`

	server string // empty if the function has failed
	owner  string // see ownerID
	byKey  map[positionKey]checkpoint
}

func (s storedPositions) find(p *position) (checkpoint, bool) {
	if c, found := s.byKey[p.key()]; found {
		return c, true
	}
	return checkpoint{Offset: noOffset}, false
}

// positions stores updates, and returns all positions of the consumer in group.
func (in *Inbox[Tx]) positions(ctx context.Context, group string, updates ...positionUpdate) (storedPositions, error) {
	stored := storedPositions{owner: ownerID(in.consumer, group), byKey: map[positionKey]checkpoint{}}
	argument, _ := json.Marshal(append([]positionUpdate{}, updates...)) // cannot fail for these types

	var result string
	err := in.begin(ctx, func(tx Tx) (err error) {
		stored.server, err = in.callAndIdentify(ctx, tx, &result, in.calls.positions, in.consumer, group, string(argument))
		return markRefusal(err)
	})
	if err != nil {
		return stored, err
	}
	if err := json.Unmarshal([]byte(result), &stored); err != nil {
		return storedPositions{}, refusal{err}
	}

	for _, row := range stored.Rows {
		stored.byKey[row.positionKey] = row.checkpoint
	}
	return stored, nil
}
