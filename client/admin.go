package client

import (
	"context"

	"github.com/leasemq/leasemq/protocol"
)

// If the connection is lost before the answer, a create, update, purge or delete fails with ErrOutcomeUnknown. The list
// calls, which are retried automatically, show whether it took effect.

// admin performs a plain request. illegal is the result of validating it; if that is not nil, nothing is sent.
func (c *Client) admin(ctx context.Context, op protocol.Opcode, illegal error, request, answer protocol.Body) error {
	if illegal != nil {
		return refused(op, illegal)
	}
	return c.link.roundTrip(ctx, op, 0, request, answer)
}
