package client

import (
	"context"
	"fmt"
)

// doInTurn is do, but a lookup waits while the broker would refuse it as one too many. It keeps its turn until it is
// freed, since the broker goes on with one that was abandoned.
func (l *link) doInTurn(ctx context.Context, c *call) (owned bool, err error) {
	if !c.op().IsLookup() || ctx.Err() != nil {
		return l.do(ctx, c)
	}
	select {
	case l.lookups <- struct{}{}:
		c.lookup = true
		return l.do(ctx, c)
	case <-ctx.Done():
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.down != nil {
		return true, fmt.Errorf("leasemq: %s: %w to %s (%w): %w", c.op(), ErrNotConnected, l.addr, l.down, ctx.Err())
	}
	return true, fmt.Errorf("leasemq: %s: %w", c.op(), ctx.Err())
}
