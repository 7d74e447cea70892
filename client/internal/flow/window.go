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
	// Each unit of the window allows more than one request, because most take longer than the quickest one. Acks
	// always wait for a flush, whereas the quickest request may have been a pop that did not.
	popsPerWindow, ackRequestsPerWindow = 2, 4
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

// window returns how many full pops the handlers finish in the quickest round trip, rounded up. It is at least 1.
func (c *Controller) window() int {
	perPop := protocol.MaxPopMessages * max(c.handlers.perMessage/time.Duration(c.config.Workers), minJobTime)
	return max(int((c.trips.quickest+perPop-1)/perPop), 1)
}

// maxPops returns how many full pops may be unanswered at once.
func (c *Controller) maxPops() int { return min(popsPerWindow*c.window(), maxUnansweredPops) }

// maxAckRequests returns how many requests of acks may be unanswered at once. With the smallest window, one is enough.
func (c *Controller) maxAckRequests() int { return 1 + ackRequestsPerWindow*(c.window()-1) }
