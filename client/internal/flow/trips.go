package flow

import (
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// A link is slow if no pop or ack of the session has been quicker than slowTrip. Only then does a consumer have more
// jobs under way, because a crash repeats the finished ones among them. The average would grow with the number of
// requests itself.
const slowTrip = 800 * time.Microsecond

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

func (t *trips) isSlowLink() bool { return t.quickest >= slowTrip }

// maxPops returns how many pops may be unanswered at once during a backlog.
func (t *trips) maxPops() int {
	if t.isSlowLink() {
		return MaxJobs / 2 / protocol.MaxPopMessages // the other leases are for jobs whose acks are on their way
	}
	return 2
}
