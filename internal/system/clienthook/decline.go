package clienthook

import "time"

// A job that a worker cannot run is postponed by one second per attempt so far, up to maxPostponement. Counting attempts
// needs no clock, and is also right for a job that was delayed or has waited in a backlog.
const (
	maxPostponement      = 30 * time.Second
	maxPostponedAttempts = 135 // these postponements add up to one hour
)

// DeclinedDelay returns the delay of a job that a worker cannot run. If ok is false, the job has been postponed for too long,
// and the attempt must fail, unless the worker merely lacks the job's tag.
func DeclinedDelay(attempt int) (delay time.Duration, ok bool) {
	return min(time.Duration(attempt)*time.Second, maxPostponement), attempt <= maxPostponedAttempts
}
