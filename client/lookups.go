package client

import (
	"context"
	"fmt"

	"github.com/leasemq/leasemq/protocol"
)

// looksUp tells whether calls of op count against protocol.MaxLookups. JOIN_TOPIC seldom does, is repeated when it is
// refused, and must not wait behind lists.
func looksUp(op protocol.Opcode) bool {
	switch op {
	case protocol.OpPeek, protocol.OpFindMessage, protocol.OpCancel, protocol.OpShowAttempts, protocol.OpResetGroup,
		protocol.OpListDelayed, protocol.OpListDead, protocol.OpListLeases, protocol.OpListActions, protocol.OpListBacklog, protocol.OpListKeys,
		protocol.OpBeginBackup, protocol.OpReadBackup, protocol.OpEndBackup:
		return true
	}
	return false
}

// doInTurn is do, but a lookup waits while the broker would refuse it as one too many. It keeps its turn until it is
// freed, since the broker goes on with one that was abandoned.
func (l *link) doInTurn(ctx context.Context, c *call) (owned bool, err error) {
	if !looksUp(c.op()) || ctx.Err() != nil {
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
