package attempt

import (
	"math"
	"time"

	"github.com/leasemq/leasemq/client"
)

// A job that a worker cannot run is postponed by one second per attempt so far, up to maxPostponement. Counting attempts
// needs no clock, and is also right for a job that was delayed or has waited in a backlog.
const (
	maxPostponement      = 30 * time.Second
	maxPostponedAttempts = 135 // these postponements add up to one hour
)

// PostponeDeclined returns the delay of a job that this worker cannot run. If ok is false, the job has been postponed for
// too long, and the attempt must fail. Only the group's limit then applies to that failure.
func PostponeDeclined(d *client.Delivery) (delay time.Duration, ok bool) {
	if d.Attempt > maxPostponedAttempts {
		d.LimitRetries(math.MaxInt) // the task's own limit is for runs of its function
		return 0, false
	}
	return min(time.Duration(d.Attempt)*time.Second, maxPostponement), true
}
