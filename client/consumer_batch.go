package client

import (
	"slices"
	"time"

	"github.com/leasemq/leasemq/client/internal/flow"
)

// With ConsumerOptions.BatchWait, free workers leave a partial batch in the buffer until it is due. These collected
// messages are ordinary buffered jobs, so they are renewed, revoked and released at shutdown like prefetched ones.
// However, they do not become stale, because a worker is ready for them.

// maxBatchExpandedBytes limits what the large compressed bodies of one batch expand to. A handler keeps all of them in
// memory until it returns, and the size of a pop says nothing about them. The largest batch can have bodies of 256 KiB.
const maxBatchExpandedBytes = 64 << 20

// batchPolicy decides which buffered jobs the next call of the handler gets, and when that call must start.
type batchPolicy struct {
	size int           // the most messages per call
	wait time.Duration // how long a partial batch waits, or 0
}

// next returns how many jobs at the front of the buffer the next call of the handler gets, and whether no further
// job could join them.
func (p batchPolicy) next(buffer jobBuffer) (n int, isFull bool) {
	n = min(len(buffer), p.size)
	expandedBytes := 0
	for i, j := range buffer[:n] {
		if j.d.hasLargeCompressedBody() {
			expandedBytes += j.d.expandedBodyBytes()
		}
		if expandedBytes > maxBatchExpandedBytes { // a single body is always smaller
			return i, true
		}
	}
	return n, n == p.size
}

// due returns when the first batch in the buffer must start. maxLosses is the group's limit on session losses.
func (p batchPolicy) due(buffer jobBuffer, now time.Time, maxLosses int) time.Time {
	if _, isFull := p.next(buffer); isFull {
		return now
	}
	// The batch of a suspect cannot fill, because its session gets nothing else. With a lower limit, a job must not wait
	// if the next loss would make it dead.
	losses := min(flow.SuspectLosses, maxLosses-1)
	due := buffer[0].arrivedAt.Add(p.wait)
	for _, j := range buffer {
		if j.mustStart || j.d.SessionLosses >= losses {
			return now
		}
		if half := j.arrivedAt.Add(j.startBy.Sub(j.arrivedAt) / 2); !j.startBy.IsZero() && half.Before(due) {
			due = half
		}
	}
	return due
}

// deferBatch reports whether the buffer, which is not empty, is a partial batch that should wait for more messages. If
// so, the keeper wakes the workers when it is due. The caller holds r.mu.
func (r *consumerRun) deferBatch(now time.Time) bool {
	if r.batches.wait == 0 {
		return false
	}
	r.lossLimit.refresh(now, r.session)
	due := r.batches.due(r.buffer, now, r.lossLimit.known())
	if !now.Before(due) {
		r.session.markProgress() // the handler gets the whole of GroupOptions.Stalled
		r.session.collecting.Store(false)
		return false
	}
	r.session.collecting.Store(true)
	if alarm := &r.keeper.batchDue; alarm.index == 0 || !alarm.at.Equal(due) {
		r.keeper.set(alarm, due)
	}
	return true
}

// startBatchEarly ends the wait of the batch that has the buffered job j, whose lease cannot last much longer. If the job
// were released instead, its next delivery would wait again, and it might never run. The result is false if no worker is
// free for j, or if this has been tried before. The caller holds r.mu.
func (r *consumerRun) startBatchEarly(j *job) bool {
	collected := r.buffer[:min(len(r.buffer), r.flow.CollectLimit())]
	if j.mustStart || !slices.Contains(collected, j) {
		return false
	}
	j.mustStart = true
	r.ready.Broadcast()
	return true
}
