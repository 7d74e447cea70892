package client

import (
	"context"
	"errors"

	"github.com/leasemq/leasemq/protocol"
)

var errRequestFull = errors.New("the message needs another request")

// sendInKeyOrder implements producerInternals.SendInKeyOrder.
func (p *Producer) sendInKeyOrder(ctx context.Context, topic string, messages []*Message) []SendResult {
	b := sendBuilder{p: p, topic: topic, count: len(messages), limits: p.link.limits.Load(), inKeyOrder: true}
	var results []SendResult
	for i, m := range messages[:min(len(messages), protocol.MaxSendEntries)] {
		err := b.add(ctx, i, m, messages)
		if err == errRequestFull {
			break
		}
		results = append(results, SendResult{Err: err})
	}
	b.seal(ctx, len(results))
	b.collectAll(ctx, results)
	return results
}
