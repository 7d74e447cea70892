package client

import (
	"context"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

func TestLookupsWaitForTheirTurn(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		peek := func(within time.Duration) func() error {
			return going(func() error {
				ctx, cancel := context.WithTimeout(t.Context(), within)
				defer cancel()
				_, err := c.Peek(ctx, "t", 0, 0, 1)
				return err
			})
		}
		var abandoned request
		for range protocol.MaxLookups {
			wantErr(t, peek(time.Millisecond)(), context.DeadlineExceeded)
			abandoned = p.expect(protocol.OpPeek, nil)
		}
		wantErr(t, peek(time.Millisecond)(), context.DeadlineExceeded)
		next := peek(time.Hour)
		p.quiet()

		stats := going(func() error { _, err := c.Stats(t.Context()); return err })
		p.answer(p.expect(protocol.OpStats, nil), protocol.OK, &protocol.StatsAnswer{})
		ok(t, stats())

		p.refuse(abandoned, protocol.TopicNotFound, "")
		p.refuse(p.expect(protocol.OpPeek, nil), protocol.TopicNotFound, "")
		wantErr(t, next(), ErrTopicNotFound)

		p.close() // the other abandoned ones end with their connection
		p = b.accept()
		var all []func() error
		for range 3 * protocol.MaxLookups {
			all = append(all, peek(time.Hour))
		}
		for range protocol.MaxLookups {
			p.expect(protocol.OpPeek, nil)
		}
		p.quiet()
		c.Close()
		for _, wait := range all {
			wantErr(t, wait(), ErrClosed)
		}
	})
}
