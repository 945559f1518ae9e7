package decoder

import (
	"fmt"
	"strings"

	"github.com/jackc/pglogrepl"
)

// Kind is the first byte of a pgoutput message.
type Kind uint8

// The message kinds of protocol version 1. Update and Delete are recognized but not parsed.
const (
	KindBegin    Kind = 'B'
	KindCommit   Kind = 'C'
	KindRelation Kind = 'R'
	KindInsert   Kind = 'I'
	KindTruncate Kind = 'T'
	KindMessage  Kind = 'M'
	kindOrigin   Kind = 'O'
	kindType     Kind = 'Y'
	kindUpdate   Kind = 'U'
	kindDelete   Kind = 'D'
)

func (k Kind) String() string {
	if name := pglogrepl.MessageType(k).String(); name != "Unknown" {
		return strings.ToLower(name)
	}
	return fmt.Sprintf("kind %q", byte(k))
}
