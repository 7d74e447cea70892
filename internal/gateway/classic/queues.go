package classic

import (
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
)

const (
	// readQueues is the number of a consumer's private queues.
	readQueues = 32
	// maxBatch limits the jobs in one queue.
	maxBatch = 32
	// maxOffset leaves room to count on from any offset that a client names.
	maxOffset = 1 << 62
	// silenceLimit is the time without a request after which a queue counts as abandoned. Clients commit every 5 s.
	silenceLimit = 30 * time.Second
	// overdueAge is the age at which an open batch is logged. It is the clients' default consumeTimeout.
	overdueAge = 15 * time.Minute
	// sentBackMemory is the number of failed jobs for which a repeated report is recognized.
	sentBackMemory = 1024

	// A client reports its progress with its next pull. So the pull of a busy queue is answered empty, after a quarter
	// of the time that the batch is likely to take, but within these limits.
	minPoll, maxPoll = 2 * time.Millisecond, time.Second
	// A consumer gets as many jobs in advance as it has finished in the last one or two paceIntervals. Only batches
	// that took less than quickBatch count.
	paceInterval = 100 * time.Millisecond
	quickBatch   = 500 * time.Millisecond
)

// offsetClock issues offsets. They follow the time in nanoseconds, so that they also differ from those of other and
// earlier gateways.
type offsetClock struct {
	mu   sync.Mutex
	next int64
}

// take reserves the offsets of one batch, including the offset after its last job, and returns the first.
func (c *offsetClock) take() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	first := max(c.next, time.Now().UnixNano())
	c.next = first + maxBatch + 1
	return first
}

// queueSet decides what the offsets of one consumer mean for its jobs. It does no I/O.
//
// An offset must never ack a job that the listener has not finished. Three rules ensure that:
//
//  1. Each batch gets offsets that the client has never seen, and only a commit within that range acks. A commit that
//     concerns earlier jobs, another consumer or another gateway acks nothing.
//  2. The client learns of these offsets only from the response that carries the batch. An empty response repeats the
//     offset of its pull.
//  3. A job that the client has sent back leaves its batch before the client is told that it may move on.
//
// A queue gets a batch only when the client has finished all earlier ones in it, so a slow job delays only its batch.
type queueSet struct {
	queues   [readQueues]queue
	highest  int64 // of the offsets that the client has named or got
	skew     int64 // by which the offsets are ahead of the clock
	sentBack []int64
	pace     pace

	// The owner passes these decisions to the broker.
	acks    []*client.Delivery
	changes []client.Change
}

type queue struct {
	offset, commit int64     // where the client pulls next, and below which it has finished all jobs
	heardAt        time.Time // zero if the client does not use the queue
	filledAt       time.Time
	batch          *batch
	disowned       bool // the client retries a job without a lease, and must discard the queue
}

type batch struct {
	first     int64
	jobs      []*client.Delivery // nil once acked or sent back
	renewedAt time.Time
	overdue   bool
	retrying  bool // see localRetries
}

func (b *batch) end() int64 { return b.first + int64(len(b.jobs)) }

// busy reports whether the client has unfinished jobs in the queue, which may come from another gateway.
func (q *queue) busy() bool { return q.batch != nil || q.commit < q.offset }

func (q *queue) needsThread() bool { return q.busy() && (q.batch == nil || !q.batch.retrying) }

func (q *queue) hasJobsWithoutLease() bool {
	return q.batch == nil && 0 < q.commit && q.commit < q.offset
}

// isLeftover reports whether a pull belongs to a queue that the client has discarded and opened again. The Go client
// can send one last pull with the old queue's offset and the new queue's commit.
func (q *queue) isLeftover(offset, commit int64) bool {
	return q.batch != nil && !q.knows(offset) && q.knows(commit)
}

// knows reports whether an offset belongs to this queue, which proves who the client is.
func (q *queue) knows(offset int64) bool {
	inBatch := q.batch != nil && q.batch.first <= offset && offset <= q.batch.end()
	return inBatch || offset > 0 && (offset == q.offset || offset == q.commit)
}

func (s *queueSet) noteCommit(q *queue, commit int64, now time.Time) {
	if q.heardAt.IsZero() {
		q.filledAt = now
	}
	// A pull can overtake a periodic commit, and the other way round.
	q.commit, q.heardAt, s.highest = max(q.commit, commit), now, max(s.highest, commit)
	b := q.batch
	if b == nil || commit <= b.first || commit > b.end() {
		return
	}
	for i, d := range b.jobs[:commit-b.first] {
		if d != nil {
			s.acks, b.jobs[i] = append(s.acks, d), nil
		}
	}
	if commit == b.end() {
		q.batch = nil
		s.pace.noteFinished(len(b.jobs), now.Sub(q.filledAt), now)
	}
}

// notePull reports whether the pull shows that the response with the queue's batch was lost.
func (s *queueSet) notePull(q *queue, offset, commit int64, now time.Time) (lost bool) {
	if offset < q.offset { // the client has opened the queue again
		q.commit = commit
	}
	s.noteCommit(q, commit, now)
	switch b := q.batch; {
	case b == nil:
	case offset < b.first && offset == q.offset:
		lost = true
		s.release(q, client.CauseUnseen)
	case offset != b.end() || commit > b.end(): // the client has discarded the queue and opened it again
		s.release(q, client.CausePostponed)
	}
	q.offset, s.highest = offset, max(s.highest, offset)
	q.disowned = q.disowned && q.busy()
	return lost
}

// firstOffset returns where the next batch begins. The client may come from a gateway whose clock is ahead.
func (s *queueSet) firstOffset(clock *offsetClock) int64 {
	first := clock.take()
	if first+s.skew <= s.highest { // a random gap avoids the offsets that another gateway would choose
		s.skew = s.highest + 1 - first + rand.Int64N(int64(time.Minute))
	}
	return first + s.skew
}

func (s *queueSet) fill(q *queue, first int64, jobs []*client.Delivery, now time.Time) {
	q.batch, q.filledAt, q.disowned = &batch{first: first, jobs: jobs, renewedAt: now}, now, false
	s.highest = q.batch.end()
}

func (s *queueSet) release(q *queue, cause client.Cause) {
	if q.batch != nil {
		s.change(q.batch.jobs, client.Change{Cause: cause})
		q.batch = nil
	}
}

func (s *queueSet) change(jobs []*client.Delivery, change client.Change) {
	for _, d := range jobs {
		if d != nil {
			change.Delivery = d
			s.changes = append(s.changes, change)
		}
	}
}

// sendBack ends the job at an offset with the change that decide returns. It reports whether the client may move on.
func (s *queueSet) sendBack(offset int64, decide func(*client.Delivery) client.Change) bool {
	for i := range s.queues {
		if b := s.queues[i].batch; b != nil && b.first <= offset && offset < b.end() && b.jobs[offset-b.first] != nil {
			s.changes, b.jobs[offset-b.first] = append(s.changes, decide(b.jobs[offset-b.first])), nil
			s.sentBack = append(s.sentBack[max(len(s.sentBack)+1-sentBackMemory, 0):], offset)
			return true
		}
	}
	return slices.Contains(s.sentBack, offset)
}

// disown marks the queue in which the client holds a job that the gateway does not know.
func (s *queueSet) disown(offset int64) {
	for i := range s.queues {
		if q := &s.queues[i]; q.batch == nil && max(q.commit, q.offset-maxBatch) <= offset && offset < q.offset {
			q.disowned = true
		}
	}
}

// releaseSilent releases the jobs of abandoned queues, and reports whether the client still uses any queue.
func (s *queueSet) releaseSilent(now time.Time) (released int, alive bool) {
	before := len(s.changes)
	for i := range s.queues {
		if q := &s.queues[i]; now.Sub(q.heardAt) < silenceLimit {
			alive = true
		} else {
			s.release(q, client.CausePostponed)
			*q = queue{}
		}
	}
	return len(s.changes) - before, alive
}

func (s *queueSet) releaseAll() (released int) {
	before := len(s.changes)
	for i := range s.queues {
		s.release(&s.queues[i], client.CausePostponed)
	}
	return len(s.changes) - before
}

// newlyOverdue returns the first open job of each batch that has reached overdueAge since the last call.
func (s *queueSet) newlyOverdue(now time.Time) (jobs []*client.Delivery) {
	for _, q := range &s.queues {
		if b := q.batch; b != nil && !b.overdue && now.Sub(q.filledAt) >= overdueAge {
			b.overdue = true
			if i := slices.IndexFunc(b.jobs, func(d *client.Delivery) bool { return d != nil }); i >= 0 {
				jobs = append(jobs, b.jobs[i])
			}
		}
	}
	return jobs
}

// renew extends the leases of which a third has passed, as far as the group allows.
func (s *queueSet) renew(lease time.Duration, now time.Time) {
	for i := range s.queues {
		b := s.queues[i].batch
		if b == nil || now.Sub(b.renewedAt) < lease/3 {
			continue
		}
		b.renewedAt = now
		s.change(b.jobs, client.Change{Cause: client.CauseRenew, Invisible: lease})
	}
}

// count returns the number of queues that need a thread, and of those with a batch.
func (s *queueSet) count() (busy, batches int) {
	for i := range s.queues {
		if s.queues[i].needsThread() {
			busy++
		}
		if s.queues[i].batch != nil {
			batches++
		}
	}
	return busy, batches
}

// pollTime returns how long the pull of a busy queue waits.
func (s *queueSet) pollTime(q *queue, now time.Time) time.Duration {
	return min(max(now.Sub(q.filledAt)/4, s.pace.typical/4, minPoll), maxPoll)
}

// pace measures how fast a consumer finishes its jobs.
type pace struct {
	typical           time.Duration // of a batch; one slow batch raises it only a little
	interval          time.Time
	current, previous int // quick jobs in this interval and in the one before
}

func (p *pace) noteFinished(jobs int, took time.Duration, now time.Time) {
	p.typical = min(took, 2*p.typical+minPoll)
	if p.advance(now); took < quickBatch {
		p.current += jobs
	}
}

// prefetch returns how many jobs the consumer may hold beyond those that it runs.
func (p *pace) prefetch(now time.Time) int {
	p.advance(now)
	return p.current + p.previous
}

func (p *pace) advance(now time.Time) {
	switch age := now.Sub(p.interval); {
	case age >= 2*paceInterval:
		p.interval, p.current, p.previous = now, 0, 0
	case age >= paceInterval:
		p.interval, p.current, p.previous = p.interval.Add(paceInterval), 0, p.current
	}
}
