package flow

import "time"

// After a call that took longer than the horizon, prefetching pauses for slowPauseFactor times its duration.
const slowPauseFactor = 4

// Call identifies one call of a handler. The client provides its memory, and may reuse it after CallEnded.
type Call struct {
	began       time.Time
	prev, next  *Call
	isRevoked   bool
	isAbandoned bool
}

// handlers tracks the running calls of a consumer's handler, and the speed of the finished ones.
type handlers struct {
	first, last *Call // the running calls, oldest first
	numBusy     int   // the running calls that are not abandoned
	numRevoked  int

	perCall     time.Duration // the average time of a call
	callSize    float64       // the average number of messages in a call
	perMessage  time.Duration // their quotient; 0 until a call has ended
	pausedUntil time.Time     // nothing is prefetched before this time
}

// CallBegan records that a worker has called the handler.
func (c *Controller) CallBegan(call *Call, now time.Time) {
	h := &c.handlers
	*call = Call{began: now, prev: h.last}
	if h.last == nil {
		h.first = call
	} else {
		h.last.next = call
	}
	h.last = call
	h.numBusy++
}

// CallEnded records that a call with that many messages has returned.
func (c *Controller) CallEnded(call *Call, messages int, took time.Duration) {
	h := &c.handlers
	h.remove(call)
	c.isPrefetchRevoked = false
	if took > c.commits.horizon() {
		if until := call.began.Add(took + slowPauseFactor*took); until.After(h.pausedUntil) {
			h.pausedUntil = until
		}
	}
	if h.perMessage == 0 {
		h.perCall, h.callSize = took, float64(messages)
	}
	addToAverage(&h.perCall, took)
	addToAverage(&h.callSize, float64(messages))
	h.perMessage = max(time.Duration(float64(h.perCall)/h.callSize), 1)
}

// CallRevoked records that an operator or the broker has released a lease of a running call.
func (c *Controller) CallRevoked(call *Call) {
	if !call.isRevoked {
		call.isRevoked = true
		c.handlers.numRevoked++
	}
}

// CallAbandoned records that a shutdown no longer waits for a running call.
func (c *Controller) CallAbandoned(call *Call) {
	if !call.isAbandoned {
		call.isAbandoned = true
		c.handlers.numBusy--
	}
}

// NumBusyWorkers returns the number of running calls, without the abandoned ones.
func (c *Controller) NumBusyWorkers() int { return c.handlers.numBusy }

func (c *Controller) numFreeWorkers() int { return c.config.Workers - c.handlers.numBusy }

// CollectLimit returns how many messages at the front of the buffer can be collected into the batches of free workers.
// It is 0 unless Config.WaitsForBatch is set.
func (c *Controller) CollectLimit() int {
	if !c.config.WaitsForBatch {
		return 0
	}
	return c.numFreeWorkers() * c.config.Batch
}

func (h *handlers) remove(call *Call) {
	if call.prev == nil {
		h.first = call.next
	} else {
		call.prev.next = call.next
	}
	if call.next == nil {
		h.last = call.prev
	} else {
		call.next.prev = call.prev
	}
	call.prev, call.next = nil, nil
	if call.isRevoked {
		h.numRevoked--
	}
	if !call.isAbandoned {
		h.numBusy--
	}
}

// numSlow returns how many calls have been running for limit or longer.
func (h *handlers) numSlow(now time.Time, limit time.Duration) (n int) {
	for call := h.first; call != nil && now.Sub(call.began) >= limit; call = call.next {
		n++
	}
	return n
}
