package client

import (
	"context"

	"github.com/leasemq/leasemq/protocol"
)

// PeekDelayed reads a message that is still delayed, without changing it. Its Offset is 0, because it has no place in
// its queue yet.
//
// Errors: ErrNotPending if the topic has no such delayed message, also after the message has become ready or was
// recalled or rescheduled; ErrTopicNotFound; ErrUnsupported from a broker that is older than this call.
func (c *Client) PeekDelayed(ctx context.Context, topic string, id DelayedID) (*StoredMessage, error) {
	request := protocol.PeekDelayedRequest{Handle: id.Handle, MessageID: id.ID, Topic: topic}
	if err := request.Validate(); err != nil {
		return nil, refused(protocol.OpPeekDelayed, err)
	}
	var answer protocol.PeekDelayedAnswer
	if err := c.link.roundTripAliased(ctx, protocol.OpPeekDelayed, &request, &answer); err != nil {
		return nil, err
	}
	m := new(StoredMessage)
	if m.read(protocol.OpPeekDelayed, topic, answer.Record); m.err != nil {
		return nil, m.err
	}
	return m, nil
}
