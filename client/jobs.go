package client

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
