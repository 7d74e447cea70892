package client

import (
	"time"

	"github.com/leasemq/leasemq/protocol"
)

const (
	// maxPrefetchTime is the most work that is prefetched while commits are slow.
	maxPrefetchTime = 5 * time.Second
	// After a handler that took longer than the horizon, prefetching pauses for slowPauseFactor times its duration.
	slowPauseFactor = 4
	// The latest value has the weight 1/paceShare in a moving average.
	paceShare = 16
)

// pace tracks the speed of a run's handlers and pops, for prefetchFacts. consumerRun.mu guards it.
//
// While commits are slow, each pop waits for one, and the handlers would be idle for most of that time. A consumer that
// finds a backlog then prefetches as much work as its latest pop has waited. The first quick pop ends that.
type pace struct {
	perCall     time.Duration // the average time of a handler call
	callSize    float64       // the average number of messages in a call
	perMessage  time.Duration // their quotient; 0 until a handler has returned
	roundTrip   time.Duration // the average time of an ack, which unlike a pop never waits for a message
	fastestTrip time.Duration // the time of the session's quickest pop or ack; 0 before the first
	bytes       int           // the average body size in the latest non-empty pop
	pausedUntil time.Time     // nothing is prefetched before this time
	drained     bool          // the latest pop returned fewer messages than requested
	loneKey     string        // the order key of the latest non-empty pop, if that pop had one message
	full        bool          // the latest pop returned the maximum number of messages
	gotPrefetch bool          // the latest pop has marked a prefetched part, and got all of it
	hasSaves    bool          // a handler has saved a checkpoint or changed steps
	slowCommits bool          // the latest pop may have waited for a slow commit
	extraTime   time.Duration // how much work is prefetched beyond prefetchTime because of slow commits
	// The list of running handler calls, oldest first.
	first, last *work
}

// horizon returns how much work is prefetched during a backlog.
func (p *pace) horizon() time.Duration { return prefetchTime + p.extraTime }

// maxWait returns how long a prefetched message may wait for a worker. It grows in proportion to the horizon.
func (p *pace) maxWait() time.Duration {
	return time.Duration(float64(p.horizon()) / float64(prefetchTime) * float64(maxPrefetchWait))
}

// notePopTime adjusts the horizon to the Session.commitWait of a pop. The caller holds r.mu.
func (r *consumerRun) notePopTime(room popRoom, commitWait time.Duration) {
	p := &r.pace
	extra := max(min(commitWait, maxPrefetchTime)-prefetchTime, 0)
	// A pop that could wait for a message gives only an upper bound, and one slow pop may be a single stall.
	if room.await > 0 || !p.slowCommits {
		extra = min(extra, p.extraTime)
	}
	if r.byKey() { // the group may have got its rules during slow commits
		extra = 0
	}
	shrinks := extra < p.extraTime
	p.slowCommits, p.extraTime = commitWait > 0 && r.opts.Prefetch == 0 && !r.byKey(), extra
	if shrinks { // the buffered messages may be due for release earlier
		r.keeper.drop(&r.keeper.stale)
		r.keeper.watchBuffer()
	}
}

func (p *pace) began(w *work) {
	w.prev, w.next = p.last, nil
	if p.last == nil {
		p.first = w
	} else {
		p.last.next = w
	}
	p.last = w
}

func (p *pace) ended(w *work) {
	if w.prev == nil {
		p.first = w.next
	} else {
		w.prev.next = w.next
	}
	if w.next == nil {
		p.last = w.prev
	} else {
		w.next.prev = w.prev
	}
	w.prev, w.next = nil, nil
	if w.took > p.horizon() {
		if until := w.began.Add(w.took + slowPauseFactor*w.took); until.After(p.pausedUntil) {
			p.pausedUntil = until
		}
	}
	if p.perMessage == 0 {
		p.perCall, p.callSize = w.took, float64(len(w.jobs))
	}
	p.perCall += (w.took - p.perCall) / paceShare
	p.callSize += (float64(len(w.jobs)) - p.callSize) / paceShare
	p.perMessage = max(time.Duration(float64(p.perCall)/p.callSize), 1)
}

// acked records the time of an ack.
func (p *pace) acked(took time.Duration, isConfirmed bool) {
	if isConfirmed {
		p.noteTrip(took)
	}
	p.roundTrip += (min(took, prefetchTime) - p.roundTrip) / paceShare
}

// popped records the result of a pop.
func (p *pace) popped(room popRoom, deliveries []*Delivery) {
	bytes := 0
	for _, d := range deliveries {
		bytes += int(d.storedBodyBytes)
	}
	if len(deliveries) > 0 {
		p.bytes = bytes / len(deliveries)
	}
	p.full = len(deliveries) == protocol.MaxPopMessages
	p.gotPrefetch = room.prefetch > 0 && len(deliveries) == room.n
	p.drained = len(deliveries) < max(room.n-room.prefetch, 1) && bytes < protocol.MaxPopBytes/2
}

// poppedByKey follows popped in a group with key rules. A pop for one worker is always full, but it shows no backlog if it
// has the same key as the previous one. Otherwise each job of a lone key would cost a second, empty pop.
func (p *pace) poppedByKey(deliveries []*Delivery) {
	if len(deliveries) == 1 {
		key := deliveries[0].OrderKey()
		p.drained, p.loneKey = p.drained || key != "" && key == p.loneKey, key
	} else if len(deliveries) > 1 {
		p.loneKey = ""
	}
}

// numSlowCalls returns how many handler calls have been running for limit or longer.
func (p *pace) numSlowCalls(now time.Time, limit time.Duration) (n int) {
	for w := p.first; w != nil && now.Sub(w.began) >= limit; w = w.next {
		n++
	}
	return n
}
