package client

import (
	"context"
	"math"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// PrepareStop has the broker give out no messages for a time, so that consumers finish what they hold before it is
// stopped; 0: it gives them out again. Pops get nothing meanwhile, and everything else goes on. A broker that starts
// gives out messages. At most 49 days.
//
// Errors: ErrUnsupported from a broker that is older than this call.
func (c *Client) PrepareStop(ctx context.Context, d time.Duration) error {
	ms := d.Milliseconds()
	if ms < 0 || ms > math.MaxUint32 || ms == 0 && d > 0 {
		return invalid(protocol.OpPrepareStop, "a time of %v, 1 ms to 49 days are legal", d)
	}
	return c.admin(ctx, protocol.OpPrepareStop, nil, &protocol.PrepareStopRequest{ForMs: uint32(ms)}, nil)
}
