package attempt

import (
	"math"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

// PostponeDeclined returns the delay of a job that this worker cannot run. If ok is false, the job has been postponed for
// too long, and the attempt must fail. Only the group's limit then applies to that failure.
func PostponeDeclined(d *client.Delivery) (delay time.Duration, ok bool) {
	if delay, ok = clienthook.DeclinedDelay(int(d.Attempt)); !ok {
		d.LimitRetries(math.MaxInt) // the task's own limit is for runs of its function
	}
	return delay, ok
}
