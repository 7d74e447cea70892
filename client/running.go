package client

import (
	"log/slog"
	"slices"
	"time"
)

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
	r.numUnseenReleases++
	j.state, j.outcome = jobFinished, outcome{kind: OutcomeReturned, unseen: true}
	running, pause := r.running.withMessageOf(j), repeatPause
	// In a group with a rate, the release refunds the start, and the message gets it again. The other messages of its
	// queue can start only if the pause outlasts the time between two starts.
	if r.byKey() {
		pause <<= min(running.repeats, maxRepeatDoublings)
	}
	running.repeats++
	r.keeper.set(&j.alarm, now.Add(min(pause, deadline.Sub(now)/2)))
	r.reports.add(slog.LevelWarn, "a message was delivered again while its handler is still running: it is not started",
		j.d, "", "")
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
