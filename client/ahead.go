package client

import (
	"slices"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// A worker that asks for its next message when it is free waits for the broker each time. So a consumer takes messages
// ahead, unless ConsumerOptions.Prefetch says otherwise: by time, not by number, since what waits behind a long job
// could run elsewhere. Handlers of microseconds get hundreds of messages ahead, handlers of seconds none.
//
// What no handler has had is given back unseen: it keeps its place in its queue. One worker is to get the messages of a
// queue in their order; so it gives back everything that comes behind the first one, too, and takes no more until the
// broker has it.
const (
	// aheadFor is how much work is taken ahead, by the time that handlers have needed for a message.
	aheadFor = 50 * time.Millisecond
	// aheadStay is how long a message waits for a worker at most; then it is given back. So is everything that waits
	// when no worker has begun anything for aheadStuck, or aheadStuckTimes as long as a handler takes on average.
	aheadStay       = 80 * time.Millisecond
	aheadStuck      = 30 * time.Millisecond
	aheadStuckTimes = 3
	// mostAhead and mostAheadBytes limit what is taken ahead.
	mostAhead      = 1024
	mostAheadBytes = 4 << 20
	// aheadShare is the part of the leases that the group may have on one queue (its max in flight) that one consumer
	// takes ahead at most: others need some, too.
	aheadShare = 10
	// calmFor is for how many times as long as a handler has taken, if that is more than aheadFor, nothing is taken
	// ahead.
	calmFor = 4
	// paceShare is the weight of the newest handler in the average: 1 / paceShare.
	paceShare = 16
)

// pace is what is known of the speed of the handlers of a run. consumerRun.mu guards it.
type pace struct {
	each  time.Duration // that a handler needs for a message, on average; 0: none has returned yet
	bytes int           // of a message, on average
	calm  time.Time     // nothing is taken ahead before
	dry   bool          // the newest pop brought less than it had asked for
	full  bool          // the newest pop brought the most messages that a pop can ask for
	// The works that are being done, the one that began first at the head.
	first, last *work
}

func (p *pace) began(w *work) {
	w.before, w.after = p.last, nil
	if p.last == nil {
		p.first = w
	} else {
		p.last.after = w
	}
	p.last = w
}

func (p *pace) ended(w *work, now time.Time) {
	if w.before == nil {
		p.first = w.after
	} else {
		w.before.after = w.after
	}
	if w.after == nil {
		p.last = w.before
	} else {
		w.after.before = w.before
	}
	w.before, w.after = nil, nil
	took := now.Sub(w.began)
	if took > aheadFor {
		if calm := now.Add(calmFor * took); calm.After(p.calm) {
			p.calm = calm
		}
	}
	each := max(took/time.Duration(len(w.jobs)), 1)
	if p.each == 0 {
		p.each = each
		return
	}
	p.each = max(p.each+(each-p.each)/paceShare, 1)
}

// popped notes what a pop of n messages has brought.
func (p *pace) popped(n int, deliveries []*Delivery) {
	bytes := 0
	for _, d := range deliveries {
		bytes += int(d.bodyBytes)
	}
	if len(deliveries) > 0 {
		p.bytes = bytes / len(deliveries)
	}
	p.full = len(deliveries) == protocol.MaxPopMessages
	p.dry = len(deliveries) < n && bytes < protocol.MaxPopBytes/2
}

// ahead is how many messages may wait for workers. The caller holds r.mu.
func (r *consumerRun) ahead(now time.Time) int {
	p := &r.pace
	if r.byKey() { // what waits here would hold its key
		return 0
	}
	if r.busy == r.opts.Workers && r.released == r.busy { // it may be stuck, and others are to have its messages
		return 0
	}
	if r.opts.Prefetch != 0 {
		return r.prefetch
	}
	if r.inOrder() && r.k.client.known(CauseUnseen) != CauseUnseen || p.each == 0 || now.Before(p.calm) || !now.Before(r.stuckAt()) || r.session == nil {
		return 0
	}
	active := r.opts.Workers
	for w := p.first; w != nil && now.Sub(w.began) > aheadFor; w = w.after {
		active--
	}
	n := min(active*int(aheadFor/p.each), mostAhead, r.session.inFlight/aheadShare)
	if p.bytes > 0 {
		n = min(n, mostAheadBytes/p.bytes)
	}
	return max(n, 0)
}

// byKey tells whether the group has order, or limits, by key. The caller holds r.mu.
func (r *consumerRun) byKey() bool { return r.session != nil && r.session.byKey.Load() }

// staleDue gives back what workers will not come to soon: everything when none has begun anything for a while, and else
// what has waited for too long. The caller holds r.mu.
func (k *keeper) staleDue(now time.Time) {
	r := k.r
	stuck := !now.Before(r.stuckAt())
	stale := 0
	for stale < len(r.buffer) && (stuck || now.Sub(r.buffer[stale].at) >= aheadStay) {
		stale++
	}
	if stale > 0 && r.inOrder() {
		stale = len(r.buffer)
	}
	r.returnUnseen(0, stale)
	k.drop(&k.stale)
	k.watchBuffer()
}

// inOrder tells whether messages go to one handler after the other.
func (r *consumerRun) inOrder() bool { return r.opts.Workers == 1 }

// returnOne gives back a message that waits for a worker, and tells how many went with it. The caller holds r.mu.
func (r *consumerRun) returnOne(j *job) int {
	from := slices.Index(r.buffer, j)
	to := from + 1
	if r.inOrder() {
		to = len(r.buffer)
	}
	r.returnUnseen(from, to)
	return to - from
}

// returnUnseen gives back messages of the buffer. The caller holds r.mu.
func (r *consumerRun) returnUnseen(from, to int) {
	if from == to {
		return
	}
	jobs := slices.Clone(r.buffer[from:to])
	r.buffer = slices.Delete(r.buffer, from, to)
	r.returns++
	for _, j := range jobs {
		r.unseen++
		r.keeper.drop(&j.moment)
		j.state, j.outcome = jobFinished, outcome{kind: OutcomeReturned, unseen: true}
		r.settle(j)
	}
}

// stuckAt is the moment at which all workers have been busy with long jobs for long enough. It moves on as they begin
// others. The caller holds r.mu.
func (r *consumerRun) stuckAt() time.Time {
	if r.busy < r.opts.Workers { // one is free, and about to begin what there is
		return time.Now().Add(aheadStuck)
	}
	return r.pace.last.began.Add(min(max(aheadStuck, aheadStuckTimes*r.pace.each), aheadStay))
}

// watchBuffer has the keeper look at what was taken ahead when it may have to be given back. The caller holds r.mu.
func (k *keeper) watchBuffer() {
	r := k.r
	if r.opts.Prefetch != 0 || len(r.buffer) == 0 || k.stale.index > 0 {
		return
	}
	at := r.buffer[0].at.Add(aheadStay)
	if stuck := r.stuckAt(); stuck.Before(at) {
		at = stuck
	}
	k.set(&k.stale, at)
}
