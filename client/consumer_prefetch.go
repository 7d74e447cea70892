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
	// prefetchTime is how much work is prefetched, judged by the handlers' average time per message. A worker whose
	// call has lasted that long counts as stuck.
	prefetchTime = 50 * time.Millisecond
	// In a group with key rules, a prefetched message blocks its key. A consumer therefore takes only the work of
	// keyedRoundTrips round trips, and leaves the other keys to other consumers.
	keyedRoundTrips = 4
	// A prefetched message is released after it has waited maxPrefetchWait, or when all workers are stuck.
	maxPrefetchWait = protocol.MaxPrefetchWaitMs * time.Millisecond
	// maxPrefetch and maxPrefetchBytes limit the number and total size of prefetched messages.
	maxPrefetch      = 1024
	maxPrefetchBytes = 4 << 20
	// A consumer prefetches at most 1/prefetchShare of the group's lease limit per queue (max in flight), to leave some
	// for other consumers.
	prefetchShare = 10
	// While whole pops arrive over a slow link, the two limits on the number are slowLinkFactor times as high, because
	// most of those messages are still on their way.
	slowLinkFactor = 3
)

// prefetchFacts is all that decides how much a consumer prefetches.
type prefetchFacts struct {
	option       int           // ConsumerOptions.Prefetch
	fixed        int           // a positive option, lowered while leases are too short for it
	batch        int           // the most messages per handler call
	workers      int           // how many workers are not stuck; 0 just after a slow call
	perMessage   time.Duration // the average handler time per message, or 0
	horizon      time.Duration // prefetchTime, or more while commits are slow
	roundTrip    time.Duration // the average time of an ack
	messageBytes int           // the average body size, or 0
	maxInFlight  int           // the group's limit on leases per queue
	isDrained    bool          // the latest pop got less than it asked for, so the next one waits at the broker
	isStreaming  bool          // the link is slow, and the latest pop got the maximum number of messages
	isKeyed      bool          // the group has key rules
	isRated      bool          // the group has a rate or is fair, and the run cannot leave the decision to the broker
	isRevoked    bool          // all workers are busy, and the broker has taken their jobs or a prefetched one away
}

// limit returns how many messages may wait for a worker.
func (f prefetchFacts) limit() int {
	switch {
	case f.option < 0, f.isRevoked, f.isRated: // the broker spaces deliveries, and a buffer would bunch their starts
		return 0
	case f.option > 0 && !f.isKeyed:
		return f.fixed
	case f.perMessage == 0, f.isKeyed && f.isDrained:
		return 0
	case f.isKeyed:
		f.horizon = min(keyedRoundTrips*f.roundTrip, prefetchTime)
	case f.isDrained: // the pop may wait until commits are quick again
		f.horizon = prefetchTime
	}
	perWorker := int(f.horizon / f.perMessage)
	if perWorker > f.batch { // a partial batch would wait for one more call
		perWorker -= perWorker % f.batch
	}
	most := min(maxPrefetch, f.maxInFlight/prefetchShare)
	if f.isStreaming {
		most *= slowLinkFactor
	}
	n := min(f.workers*perWorker, most, maxPrefetchBytes/max(f.messageBytes, 1))
	if f.option > 0 {
		return min(n, f.fixed)
	}
	return n
}

// prefetchLimit returns how many messages may currently wait for a worker. The caller holds r.mu.
func (r *consumerRun) prefetchLimit(now time.Time) int {
	s, p := r.session, &r.pace
	if s == nil {
		return 0
	}
	f := prefetchFacts{
		option: r.opts.Prefetch, fixed: r.prefetch, batch: r.batch,
		perMessage: p.perMessage, horizon: p.horizon(), roundTrip: p.roundTrip, messageBytes: p.bytes, isDrained: p.drained,
		maxInFlight: s.maxInFlight, isKeyed: s.byKey.Load(), isRated: s.mayHaveRates.Load() && !r.marksPrefetch(),
		isStreaming: p.full && p.isSlowLink(),
		// The broker reports releases one by one, so that of a prefetched message may come first.
		isRevoked: r.numBusyWorkers == r.opts.Workers && (r.numRevokedHandlers == r.numBusyWorkers || r.prefetchReleased),
	}
	if !now.Before(p.pausedUntil) {
		f.workers = max(r.opts.Workers-p.numSlowCalls(now, f.horizon), 0)
	}
	// Only a consumer that would prefetch asks the broker for the limit on losses.
	if n := f.limit(); n > 0 && r.maxLosses(now) > suspectLosses {
		return n
	}
	return 0
}

// prefetchesByTime reports whether the run prefetches by the speed of its handlers, and so releases the messages that
// wait too long. The caller holds r.mu.
func (r *consumerRun) prefetchesByTime() bool {
	return r.opts.Prefetch == 0 || r.opts.Prefetch > 0 && r.byKey()
}

// byKey reports whether the group orders or limits messages by key. The caller holds r.mu.
func (r *consumerRun) byKey() bool { return r.session != nil && r.session.byKey.Load() }

// staleDue releases the prefetched messages that will not start soon: all of them if the workers are stuck, and
// otherwise those that have waited for pace.maxWait. The caller holds r.mu.
func (k *keeper) staleDue(now time.Time) {
	r := k.r
	stuck := !now.Before(r.stuckAt())
	collected := min(len(r.buffer), r.collectLimit())
	stale := collected
	for stale < len(r.buffer) && (stuck || now.Sub(r.buffer[stale].arrivedAt) >= r.pace.maxWait()) {
		stale++
	}
	if stale > collected && r.inOrder() {
		stale = len(r.buffer)
	}
	r.releaseUnseen(collected, stale)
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
		return time.Now().Add(r.pace.horizon())
	}
	return r.pace.last.began.Add(r.pace.horizon())
}

// watchBuffer schedules staleDue for the earliest time at which a prefetched message may have to be released. The
// caller holds r.mu.
func (k *keeper) watchBuffer() {
	r := k.r
	// Even without prefetching, the pop for the rest of a batch can be answered after that batch has started.
	releases := r.prefetchesByTime() || r.batchWait > 0 && r.opts.Prefetch < 0
	first := r.collectLimit()
	if !releases || len(r.buffer) <= first || k.stale.index > 0 {
		return
	}
	at := r.buffer[first].arrivedAt.Add(r.pace.maxWait())
	if stuck := r.stuckAt(); stuck.Before(at) {
		at = stuck
	}
	k.set(&k.stale, at)
}
