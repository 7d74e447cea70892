package client

import (
	"log/slog"
	"slices"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

type jobState uint8

const (
	jobBuffered jobState = iota
	jobRunning
	jobFinished
)

// job tracks one message from its pop until consumerRun.complete. consumerRun.mu guards it, except for d, which does
// not change until the job is recycled.
type job struct {
	d         *Delivery // the delivery that the handler receives
	arrivedAt time.Time // when the pop's answer arrived; after a freeze, when the pop was sent
	startBy   time.Time // see latestStart

	older, newer *job // links in consumerRun.jobs
	nextRunning  *job // link in consumerRun.running
	repeats      int  // how often its message was delivered again while it was running

	state         jobState
	lease         *Delivery  // the current lease: d, or its replacement after a reclaim
	failedReclaim *Reclaimed // set if a new session failed to reclaim the lease
	lost          error      // set if the broker has reported that the lease has ended
	work          *work      // nil until a handler gets the job; reused for another call once the job is finished
	outcome       outcome    // valid once the job is finished

	queued    bool // in a settler's queue
	settling  bool // in a settler's request in flight
	sent      bool // its outcome was sent at least once, so it may have taken effect without an answer
	completed bool

	granted    jobGrant // the initial terms of lease; zero until keeper.keep is called
	alarm      alarm
	renewAt    time.Time     // the time of the next renewal; zero if none is planned or one is in flight
	renewed    int           // how often lease has been renewed
	maxRenewal time.Duration // the renewal limit that the broker reported after a rule change, or 0
	renewing   bool
	final      bool // the options or the group's rules allow no further renewal

	unanswered bool // the latest renewal attempt got no answer
	mustStart  bool // its batch may wait no longer; see startBatchEarly
}

// setLease replaces the job's lease with d, after a reclaim.
func (j *job) setLease(d *Delivery) {
	j.lease, j.failedReclaim, j.lost, j.renewed, j.granted = d, nil, nil, 0, jobGrant{}
	j.final = false
}

// jobList holds the jobs of a run in the order of their pops, and keeps ended jobs for reuse. consumerRun.mu guards it.
type jobList struct {
	first, last *job
	len         int
	spare       []*job // cleared; never more than the list has held at once
}

// add appends a new job for d.
func (l *jobList) add(d *Delivery) *job {
	var j *job
	if n := len(l.spare); n > 0 {
		j, l.spare = l.spare[n-1], l.spare[:n-1]
	} else {
		j = new(job)
	}
	j.d, j.lease, j.alarm.job, j.older = d, d, j, l.last
	if l.last == nil {
		l.first = j
	} else {
		l.last.newer = j
	}
	l.last = j
	l.len++
	return j
}

// remove takes j out of the list.
func (l *jobList) remove(j *job) {
	if j.older == nil {
		l.first = j.newer
	} else {
		j.older.newer = j.newer
	}
	if j.newer == nil {
		l.last = j.older
	} else {
		j.newer.older = j.older
	}
	j.older, j.newer = nil, nil
	l.len--
}

// all yields the jobs, oldest first. The caller may remove the current job, but no other.
func (l *jobList) all(yield func(*job) bool) {
	for j := l.first; j != nil; {
		newer := j.newer
		if !yield(j) {
			return
		}
		j = newer
	}
}

// withLease returns the job with the lease that m identifies, or nil.
func (l *jobList) withLease(m *protocol.Cancelled) *job {
	for j := range l.all {
		if d := j.lease; d.Token == m.Token && d.Offset == m.Offset && d.Queue == int(m.Queue) && d.Topic == m.Topic {
			return j
		}
	}
	return nil
}

// recycle keeps j for reuse if it ended in the usual way: its handler returned nil, and the broker has just confirmed
// the ack in s. All other jobs are left to the garbage collector, because a renewal, a registration or
// Delivery.Outcome may still need them. The caller holds r.mu, and must not use j afterwards.
func (r *consumerRun) recycle(j *job, s *Session) {
	if j.outcome.kind != OutcomeAcked || j.renewing || j.lost != nil || j.lease != j.d || s != r.session {
		return
	}
	j.d.job = nil
	j.d.shared.release()
	*j = job{}
	r.jobs.spare = append(r.jobs.spare, j)
}

// sharedBatch counts the users of a batch's memory: one for each message until its job is recycled, and one for each
// outstanding call of OnSettled. A batch with a job that is never recycled is left to the garbage collector.
// consumerRun.mu guards it, and its methods do nothing if it is nil.
type sharedBatch struct {
	batch *Batch
	users int
}

func (b *sharedBatch) retain() {
	if b != nil {
		b.users++
	}
}

func (b *sharedBatch) release() {
	if b == nil {
		return
	}
	if b.users--; b.users == 0 {
		b.batch.Release()
	}
}

// A handler that ignores its context outlives its lease, and the broker may deliver its message to the same consumer
// again. Starting it would let one hung job occupy every worker. The consumer instead keeps such a message for a moment,
// and then releases it as unseen. That counts no attempt, and gives other consumers their turn.

const (
	// repeatPause is how long a consumer keeps a message that it is still running. Without the pause, it would pop and
	// release the message at full speed.
	repeatPause = time.Second
	// maxRepeatDoublings bounds the growth of that pause; see declineRepeat.
	maxRepeatDoublings = 10
)

// runningJobs is the set of the jobs whose handlers have not returned. It is a hash table that links the jobs
// themselves, because every message passes through it. consumerRun.mu guards it.
type runningJobs [1024]*job

func (s *runningJobs) chainOf(j *job) **job {
	return &s[(j.d.Offset+uint64(j.d.Queue)*131)%uint64(len(s))]
}

func (s *runningJobs) add(j *job) {
	chain := s.chainOf(j)
	j.nextRunning, *chain = *chain, j
}

func (s *runningJobs) remove(j *job) {
	link := s.chainOf(j)
	for *link != j {
		link = &(*link).nextRunning
	}
	*link, j.nextRunning = j.nextRunning, nil
}

// withMessageOf returns the running job that has the message of j, or nil.
func (s *runningJobs) withMessageOf(j *job) *job {
	for other := *s.chainOf(j); other != nil; other = other.nextRunning {
		if other.d.ID == j.d.ID {
			return other
		}
	}
	return nil
}

// declineRepeat removes the job r.buffer[i], whose message is still running, and schedules its release before its lease
// ends at deadline. The caller holds r.mu.
func (r *consumerRun) declineRepeat(i int, now, deadline time.Time) {
	j := r.buffer[i]
	r.buffer = slices.Delete(r.buffer, i, i+1)
	r.flow.Declined()
	j.state, j.outcome = jobFinished, outcome{kind: OutcomeReturned, unseen: true}
	running, pause := r.running.withMessageOf(j), repeatPause
	// In a group with a rate, the release refunds the start, and the message gets it again. The other messages of its
	// queue can start only if the pause outlasts the time between two starts.
	if r.byKey() {
		pause <<= min(running.repeats, maxRepeatDoublings)
	}
	running.repeats++
	r.keeper.set(&j.alarm, now.Add(min(pause, deadline.Sub(now)/2)))
	if running.repeats == 1 {
		r.reports.add(slog.LevelWarn, "a message was delivered again while its handler is still running: it is not started",
			j.d, "", "")
	}
	r.signalRoom()
}

// releaseRepeats releases the declined messages without waiting for their alarms. The caller holds r.mu.
func (r *consumerRun) releaseRepeats() {
	for j := range r.jobs.all {
		if j.state == jobFinished && j.alarm.index > 0 {
			r.releaseRepeat(j)
		}
	}
}

// releaseRepeat releases a message that declineRepeat has kept. The caller holds r.mu.
func (r *consumerRun) releaseRepeat(j *job) {
	r.keeper.drop(&j.alarm)
	r.settle(j)
}
