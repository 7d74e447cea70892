package client

import (
	"context"

	"github.com/leasemq/leasemq/protocol"
)

// Peeked is the answer to Client.Peek.
type Peeked struct {
	Messages   []*StoredMessage
	Begin, End uint64 // offsets of the queue: the first kept, the next to come
}

// Peek reads up to most messages (1 to 256) of a queue from offset on, without taking them. An offset below
// the first one kept stands for that. It ends early at about 1 MiB of messages, but not before the first.
func (c *Client) Peek(ctx context.Context, topic string, queue int, offset uint64, most int) (*Peeked, error) {
	if queue < 0 || queue >= protocol.MaxQueuesPerTopic || most < 0 || most > protocol.MaxPeekMessages {
		return nil, invalid(protocol.OpPeek, "%d messages of queue %d, 1 to %d of 0 to %d are legal",
			most, queue, protocol.MaxPeekMessages, protocol.MaxQueuesPerTopic-1)
	}
	request := protocol.PeekRequest{Topic: topic, Queue: uint16(queue), Offset: offset, Max: uint16(most)}
	if err := request.Validate(); err != nil {
		return nil, refused(protocol.OpPeek, err)
	}
	p := &Peeked{Messages: []*StoredMessage{}}
	for bytes := 0; ; { // a broker whose other clients do not read answers in small pieces
		var answer protocol.PeekAnswer
		if err := c.link.whole(ctx, protocol.OpPeek, &request, &answer); err != nil {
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
