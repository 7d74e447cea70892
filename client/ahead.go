package client

import (
	"slices"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// Without prefetching, a worker waits one round trip for each message. Unless ConsumerOptions.Prefetch sets a fixed
// number, a consumer prefetches an amount of work measured in time, because a message that waits behind a long job
// could run elsewhere. Handlers that take microseconds get hundreds of prefetched messages, and handlers that take
// seconds get none.
//
// A message that no handler has started is released as unseen, which keeps its position in its queue. A consumer with a
// single worker must handle each queue in order. When it releases a message, it therefore releases all later ones too,
// and does not pop until the broker has confirmed the release.
const (
	// prefetchTime is how much work is prefetched, judged by the handlers' average time per message.
	prefetchTime = 50 * time.Millisecond
	// A prefetched message is released after it has waited maxPrefetchWait for a worker. All of them are released if no
	// worker has started a handler for stuckAfter, or for stuckFactor times the average time per message if that is
	// longer.
	maxPrefetchWait = 80 * time.Millisecond
	stuckAfter      = 30 * time.Millisecond
	stuckFactor     = 3
	// maxPrefetch and maxPrefetchBytes limit the number and total size of prefetched messages.
	maxPrefetch      = 1024
	maxPrefetchBytes = 4 << 20
	// A consumer prefetches at most 1/prefetchShare of the group's lease limit per queue (max in flight), to leave some
	// for other consumers.
	prefetchShare = 10
	// After a handler that took longer than prefetchTime, prefetching pauses for slowPauseFactor times its duration.
	slowPauseFactor = 4
	// The latest handler has the weight 1/paceShare in the moving average.
	paceShare = 16
)

// pace tracks the speed of a run's handlers, to decide how much to prefetch. consumerRun.mu guards it.
type pace struct {
	perMessage  time.Duration // the average handler time per message; 0 until a handler has returned
	bytes       int           // the average body size in the latest non-empty pop
	pausedUntil time.Time     // nothing is prefetched before this time
	drained     bool          // the latest pop returned fewer messages than requested
	full        bool          // the latest pop returned the maximum number of messages
	// The list of running handler calls, oldest first.
	first, last *work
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

func (p *pace) ended(w *work, now time.Time) {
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
	took := now.Sub(w.began)
	if took > prefetchTime {
		if until := now.Add(slowPauseFactor * took); until.After(p.pausedUntil) {
			p.pausedUntil = until
		}
	}
	each := max(took/time.Duration(len(w.jobs)), 1)
	if p.perMessage == 0 {
		p.perMessage = each
		return
	}
	p.perMessage = max(p.perMessage+(each-p.perMessage)/paceShare, 1)
}

// popped records the result of a pop that requested n messages.
func (p *pace) popped(n int, deliveries []*Delivery) {
	bytes := 0
	for _, d := range deliveries {
		bytes += int(d.bodyBytes)
	}
	if len(deliveries) > 0 {
		p.bytes = bytes / len(deliveries)
	}
	p.full = len(deliveries) == protocol.MaxPopMessages
	p.drained = len(deliveries) < n && bytes < protocol.MaxPopBytes/2
}

// prefetchLimit returns how many messages may currently wait for a worker. The caller holds r.mu.
func (r *consumerRun) prefetchLimit(now time.Time) int {
	p := &r.pace
	if r.byKey() { // a prefetched message would block its key
		return 0
	}
	// All workers may be stuck. The broker reports releases one by one, so that of a prefetched message may come first.
	if r.numBusyWorkers == r.opts.Workers && (r.numRevokedHandlers == r.numBusyWorkers || r.prefetchReleased) {
		return 0
	}
	if r.opts.Prefetch != 0 {
		return r.prefetch
	}
	if r.inOrder() && r.k.client.supportedCause(CauseUnseen) != CauseUnseen || p.perMessage == 0 || now.Before(p.pausedUntil) || !now.Before(r.stuckAt()) || r.session == nil {
		return 0
	}
	active := r.opts.Workers
	for w := p.first; w != nil && now.Sub(w.began) > prefetchTime; w = w.next {
		active--
	}
	n := min(active*int(prefetchTime/p.perMessage), maxPrefetch, r.session.maxInFlight/prefetchShare)
	if p.bytes > 0 {
		n = min(n, maxPrefetchBytes/p.bytes)
	}
	return max(n, 0)
}

// byKey reports whether the group orders or limits messages by key. The caller holds r.mu.
func (r *consumerRun) byKey() bool { return r.session != nil && r.session.byKey.Load() }

// staleDue releases the prefetched messages that will not start soon: all of them if the workers are stuck, and
// otherwise those that have waited for maxPrefetchWait. The caller holds r.mu.
func (k *keeper) staleDue(now time.Time) {
	r := k.r
	stuck := !now.Before(r.stuckAt())
	stale := 0
	for stale < len(r.buffer) && (stuck || now.Sub(r.buffer[stale].arrivedAt) >= maxPrefetchWait) {
		stale++
	}
	if stale > 0 && r.inOrder() {
		stale = len(r.buffer)
	}
	r.releaseUnseen(0, stale)
	k.drop(&k.stale)
	k.watchBuffer()
}

// inOrder reports whether the run has a single worker, and must therefore keep the order of each queue.
func (r *consumerRun) inOrder() bool { return r.opts.Workers == 1 }

// releaseBuffered releases the prefetched job j, and all later ones if the run must keep their order. It returns how
// many it released. The caller holds r.mu.
func (r *consumerRun) releaseBuffered(j *job) int {
	from := slices.Index(r.buffer, j)
	to := from + 1
	if r.inOrder() {
		to = len(r.buffer)
	}
	r.releaseUnseen(from, to)
	return to - from
}

// releaseUnseen releases the jobs in r.buffer[from:to] as unseen. The caller holds r.mu.
func (r *consumerRun) releaseUnseen(from, to int) {
	if from == to {
		return
	}
	jobs := slices.Clone(r.buffer[from:to])
	r.buffer = slices.Delete(r.buffer, from, to)
	r.releaseSeq++
	for _, j := range jobs {
		r.numUnseenReleases++
		r.keeper.drop(&j.alarm)
		j.state, j.outcome = jobFinished, outcome{kind: OutcomeReturned, unseen: true}
		r.settle(j)
	}
}

// stuckAt returns the time at which the workers count as stuck, unless one of them starts another handler first. The
// caller holds r.mu.
func (r *consumerRun) stuckAt() time.Time {
	if r.numBusyWorkers < r.opts.Workers { // a free worker is about to start the next message
		return time.Now().Add(stuckAfter)
	}
	return r.pace.last.began.Add(min(max(stuckAfter, stuckFactor*r.pace.perMessage), maxPrefetchWait))
}

// watchBuffer schedules staleDue for the earliest time at which a prefetched message may have to be released. The
// caller holds r.mu.
func (k *keeper) watchBuffer() {
	r := k.r
	if r.opts.Prefetch != 0 || len(r.buffer) == 0 || k.stale.index > 0 {
		return
	}
	at := r.buffer[0].arrivedAt.Add(maxPrefetchWait)
	if stuck := r.stuckAt(); stuck.Before(at) {
		at = stuck
	}
	k.set(&k.stale, at)
}
