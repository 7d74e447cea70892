package client

import (
	"context"
	"fmt"
)

// doInTurn is like do, but makes a lookup wait while the broker's limit on concurrent lookups is reached. A lookup
// keeps its slot until the call is freed, because the broker keeps working on an abandoned one.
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
