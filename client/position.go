package client

import (
	"fmt"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// Position is a position in the queues of a topic. The zero value means that none is set.
type Position struct {
	kind  positionKind
	value uint64
}

type positionKind uint8

const (
	atEarliest positionKind = iota + 1
	atLatest
	atTime // in ms since 1970
	atOffset
)

// Earliest returns the position of the first stored message.
func Earliest() Position { return Position{kind: atEarliest} }

// Latest returns the position after the newest message, at the time when the broker handles the call.
func Latest() Position { return Position{kind: atLatest} }

// At returns the position of the first message that was stored at t or later, by the broker's clock. A delayed message
// counts from its due time.
func At(t time.Time) Position { return Position{atTime, uint64(max(t.UnixMilli(), 1))} }

// AtOffset returns the position of the message at the given offset of a queue.
func AtOffset(offset uint64) Position { return Position{atOffset, offset} }

func (p Position) String() string {
	switch p.kind {
	case atEarliest:
		return "earliest"
	case atLatest:
		return "latest"
	case atTime:
		return protocol.TextOfMoment(p.value)
	case atOffset:
		return fmt.Sprintf("offset %d", p.value)
	}
	return "none"
}

// from converts p to a value of GroupRules.From.
func (p Position) from(op protocol.Opcode) (uint64, error) {
	switch p.kind {
	case atEarliest:
		return protocol.FromEarliest, nil
	case atLatest:
		return protocol.FromLatest, nil
	case atOffset:
		return 0, invalid(op, "a group cannot start at an offset, because offsets differ between queues; use a time")
	}
	return p.value, nil
}
