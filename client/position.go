package client

import (
	"fmt"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// Position is a place in the queues of a topic. The zero value is none.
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

// Earliest is the first message that a queue has.
func Earliest() Position { return Position{kind: atEarliest} }

// Latest is behind the newest message, at the moment at which the broker decides the call.
func Latest() Position { return Position{kind: atLatest} }

// At is the first message that was stored at t or later, by the broker's clock. One that was delayed counts by when it was
// due.
func At(t time.Time) Position { return Position{atTime, uint64(max(t.UnixMilli(), 1))} }

// AtOffset is the message at an offset of a queue.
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

// from is p as the rules of a group have it.
func (p Position) from(op protocol.Opcode) (uint64, error) {
	switch p.kind {
	case atEarliest:
		return protocol.FromEarliest, nil
	case atLatest:
		return protocol.FromLatest, nil
	case atOffset:
		return 0, invalid(op, "a group begins at a time, not at an offset: each queue has its own")
	}
	return p.value, nil
}
