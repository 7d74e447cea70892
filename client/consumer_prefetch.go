package client

import (
	"slices"
	"time"

	"github.com/leasemq/leasemq/client/internal/flow"
)

// This file connects the buffer of a run to its flow.Controller, which decides what is prefetched and released.

// jobBuffer has the jobs that wait for a handler, oldest first.
type jobBuffer []*job

func (b *jobBuffer) Len() int                  { return len(*b) }
func (b *jobBuffer) ArrivedAt(i int) time.Time { return (*b)[i].arrivedAt }

// facts returns the inputs for a decision of r.flow. The caller holds r.mu.
func (r *consumerRun) facts() flow.Facts {
	f := flow.Facts{Buffered: len(r.buffer), Held: r.jobs.len + r.notifier.backlog(), IsPaused: r.k.isPaused.Load()}
	if s := r.session; s != nil {
		f.Group = flow.Group{
			MaxInFlight: s.maxInFlight, MaxSessionLosses: r.lossLimit.known(),
			HasKeyRules: s.byKey.Load(), MayHaveRates: s.mayHaveRates.Load(),
		}
	}
	return f
}

// byKey reports whether the group orders or limits messages by key. The caller holds r.mu.
func (r *consumerRun) byKey() bool { return r.session != nil && r.session.byKey.Load() }

// releaseBuffered releases the prefetched job j, and all later ones if the run must keep their order. It returns how
// many it released. The caller holds r.mu.
func (r *consumerRun) releaseBuffered(j *job) int {
	from := slices.Index(r.buffer, j)
	to := r.flow.ReleaseEnd(from, &r.buffer)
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
	r.flow.Released(len(jobs))
	for _, j := range jobs {
		r.keeper.drop(&j.alarm)
		j.state, j.outcome = jobFinished, outcome{kind: OutcomeReturned, unseen: true}
		r.settle(j)
	}
}

// staleDue releases the prefetched messages that will not start soon. The caller holds r.mu.
func (k *keeper) staleDue(now time.Time) {
	k.r.releaseUnseen(k.r.flow.Stale(now, &k.r.buffer))
	k.drop(&k.stale)
	k.watchBuffer(now)
}

// watchBuffer schedules staleDue, unless it is already scheduled. The caller holds r.mu.
func (k *keeper) watchBuffer(now time.Time) {
	if k.stale.index > 0 {
		return
	}
	if at, ok := k.r.flow.NextStale(now, k.r.facts().Group, &k.r.buffer); ok {
		k.set(&k.stale, at)
	}
}
