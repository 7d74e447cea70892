package client

import (
	"context"
	"math"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// PrepareStop stops all deliveries for the time d, at most 49 days, so that consumers can finish their leased messages
// before the broker is stopped. Pops get no messages meanwhile, but all other requests work. Deliveries resume when d
// has passed, when the broker restarts, or when PrepareStop is called with 0.
//
// Errors: ErrUnsupported if the broker is too old for this call.
func (c *Client) PrepareStop(ctx context.Context, d time.Duration) error {
	ms := d.Milliseconds()
	if ms < 0 || ms > math.MaxUint32 || ms == 0 && d > 0 {
		return invalid(protocol.OpPrepareStop, "invalid time %v: must be 1 ms to 49 days", d)
	}
	return c.admin(ctx, protocol.OpPrepareStop, nil, &protocol.PrepareStopRequest{ForMs: uint32(ms)}, nil)
}
