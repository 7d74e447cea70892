package flow

import (
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// The window limits the requests that a consumer has under way during a backlog. It should be no larger than is needed
// to keep the handlers busy, because a crash repeats the finished jobs whose acks have not arrived.
//
// It is computed from the quickest round trip and from the handlers' own time. The average round trip and the measured
// rate both grow with the requests under way, so a window that used them would enlarge itself.
const (
	// minJobTime is about the CPU time that the client itself spends on a job. The handlers' time does not include it,
	// and more workers do not shorten it. With a lower value, a busy loopback would have a window above 1.
	minJobTime = 3200 * time.Nanosecond
	// During a backlog, a request takes many times as long as the quickest one. It waits for a flush and for the
	// requests before it, whereas the quickest may have been a small pop that did neither.
	tripFactor = 8
	// The broker prepares one pop while the consumer reads the answer to another.
	popsPerWindow = 2
	// Pops ask for at most half of MaxJobs. The other leases are for jobs whose acks are on their way.
	maxUnansweredPops = MaxJobs / 2 / protocol.MaxPopMessages
)

// trips tracks how long a consumer's requests take.
type trips struct {
	average  time.Duration // of the acks, which unlike pops never wait for a message
	quickest time.Duration // of the session's pops and acks; 0 before the first
}

// SessionBegan records that the consumer has a new session, which may be with another broker.
func (c *Controller) SessionBegan() { c.trips.quickest = 0 }

// succeeded records the time of a pop or ack that has succeeded.
func (t *trips) succeeded(took time.Duration) {
	if t.quickest == 0 || took < t.quickest {
		t.quickest = max(took, 1)
	}
}

// window returns how many requests of acks may be unanswered at once. That is 1, plus tripFactor for each full pop that
// the handlers finish within the quickest round trip.
func (c *Controller) window() int {
	perPop := protocol.MaxPopMessages * max(c.handlers.perMessage/time.Duration(c.config.Workers), minJobTime)
	return 1 + tripFactor*int(c.trips.quickest/perPop)
}

// maxPops returns how many full pops may be unanswered at once.
func (c *Controller) maxPops() int { return min(popsPerWindow*c.window(), maxUnansweredPops) }
