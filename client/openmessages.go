package client

import (
	"context"
	"iter"

	"github.com/leasemq/leasemq/protocol"
)

// OpenMessages lists the messages of a topic that are open in a group, sorted by queue and
// offset. Unlike Peek, it includes those that retention has kept after deleting the older part of their queue. It pages
// like DeadLetters, and returns the same errors.
func (c *Client) OpenMessages(ctx context.Context, group, topic string) iter.Seq2[*StoredMessage, error] {
	return func(yield func(*StoredMessage, error) bool) {
		for x, err := range c.jobPages(protocol.OpListOpen, group, DeadQuery{Topic: topic, Messages: true}).all(ctx) {
			if err != nil {
				yield(nil, err)
				return
			}
			if !yield(x.Message, nil) {
				return
			}
		}
	}
}
