package client

import (
	"context"

	"github.com/leasemq/leasemq/protocol"
)

// Peeked is the result of Client.Peek.
type Peeked struct {
	Messages   []*StoredMessage
	Begin, End uint64 // offsets of the queue's first stored message and of its next message
}

// Peek reads messages of a queue without leasing them, starting at offset, or at the first stored message if that is
// later. The argument most limits their number, and must be from 1 to 256. Peek stops early at about 1 MiB, but always
// returns the first message. If most is 1, Peek also finds an unfinished message at offset that retention has kept after
// deleting that part of the queue.
func (c *Client) Peek(ctx context.Context, topic string, queue int, offset uint64, most int) (*Peeked, error) {
	if queue < 0 || queue >= protocol.MaxQueuesPerTopic || most < 0 || most > protocol.MaxPeekMessages {
		return nil, invalid(protocol.OpPeek,
			"cannot peek at %d messages of queue %d: the number must be 1 to %d, and the queue 0 to %d",
			most, queue, protocol.MaxPeekMessages, protocol.MaxQueuesPerTopic-1)
	}
	request := protocol.PeekRequest{Topic: topic, Queue: uint16(queue), Offset: offset, Max: uint16(most)}
	if err := request.Validate(); err != nil {
		return nil, refused(protocol.OpPeek, err)
	}
	p := &Peeked{Messages: []*StoredMessage{}}
	for bytes := 0; ; { // the broker sends small answers while other clients are not reading theirs
		var answer protocol.PeekAnswer
		if err := c.link.roundTripAliased(ctx, protocol.OpPeek, &request, &answer); err != nil {
			return nil, err
		}
		if p.End = answer.End; bytes == 0 {
			p.Begin = answer.Begin
		}
		memory := make([]StoredMessage, len(answer.Rows))
		if len(memory) == 0 {
			return p, nil
		}
		for i := range memory {
			if bytes += len(answer.Record(i)); bytes > protocol.MaxPopBytes && len(p.Messages) > 0 {
				return p, nil
			}
			memory[i].read(protocol.OpPeek, topic, answer.Record(i))
			p.Messages = append(p.Messages, &memory[i])
		}
		n, last := len(p.Messages), &memory[len(memory)-1]
		if n >= most || last.Err() != nil || last.Offset+1 >= p.End || bytes+bytes/n > protocol.MaxPopBytes {
			return p, nil
		}
		request.Offset, request.Max = last.Offset+1, uint16(most-n)
	}
}
