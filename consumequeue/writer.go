package consumequeue

import (
	"cmp"
	"slices"
	"time"
)

const (
	// publishBatch is the number of stored blocks after which the writer publishes them without finishing its pass,
	// because appends may be waiting for room.
	publishBatch = 256
	// maxWriteBlocks is the most blocks that the writer stores in one system call.
	maxWriteBlocks = storeBytes / BlockBytes

	minBackOff = 50 * time.Millisecond
	maxBackOff = 2 * time.Second
)

// writer is the private state of the goroutine that stores handovers in their files.
type writer struct {
	x *Index

	work, spare []handOver
	failed      []handOver // handovers to retry
	err         error      // the latest write error
	lastTried   uint64     // all handovers up to this number have been tried

	stored  []handOver // stored, but not yet published
	pieces  []piece    // buffer that store reuses
	backOff time.Duration
	retry   <-chan time.Time
}

func (x *Index) writeLoop() {
	defer x.wg.Done()
	defer x.failOnPanic("index writer")
	w := &writer{x: x}
	for {
		x.refillFreeList()
		x.mu.Lock()
		w.work, x.pending = x.pending, w.spare[:0]
		stopped, retryNow := x.stopped, x.retryNow
		x.retryNow = false
		x.mu.Unlock()
		if stopped {
			return
		}
		if retryNow && len(w.failed) > 0 {
			w.retryFailed()
		}
		if len(w.work) == 0 {
			w.spare = w.work
			select {
			case <-x.signal[wakeWriter]:
			case <-w.retry:
				w.retryFailed()
			case <-x.stop:
				return
			}
			continue
		}
		w.lastTried = w.work[len(w.work)-1].number
		if len(w.failed) == 0 {
			w.beginPass()
		}
		w.store(w.work)
		w.endPass()
		w.spare = w.work
	}
}

// retryFailed runs a pass over the handovers that have failed.
func (w *writer) retryFailed() {
	w.retry = nil
	w.beginPass()
	items := slices.Clone(w.failed)
	w.failed = w.failed[:0]
	w.store(items)
	w.endPass()
}

// beginPass counts the start of a pass, which is one attempt at every unstored handover.
func (w *writer) beginPass() {
	w.x.mu.Lock()
	w.x.passesBegun++
	w.x.mu.Unlock()
}

// store writes items to their files, and adds those that fail to w.failed. It first sorts them by queue and offset,
// because reopening a file costs more than writing a few blocks.
func (w *writer) store(items []handOver) {
	slices.SortFunc(items, func(a, b handOver) int {
		if c := cmp.Compare(a.queue.id, b.queue.id); c != 0 {
			return c
		}
		return cmp.Compare(a.from, b.from)
	})
	for len(items) > 0 {
		run := items[:contiguousPrefix(items)]
		items = items[len(run):]
		w.pieces = w.pieces[:0]
		for _, h := range run {
			first := blockStart(h.from)
			w.pieces = append(w.pieces, piece{h.from, h.block.Entries[h.from-first : h.to-first]})
		}
		if err := w.x.files.write(run[0].queue, w.pieces...); err != nil {
			w.err = err
			w.failed = append(w.failed, run...)
		} else {
			w.stored = append(w.stored, run...)
		}
		if len(w.stored) >= publishBatch {
			w.publish()
			select {
			case <-w.x.stop:
				return
			default:
			}
		}
	}
}

// contiguousPrefix returns how many of the first items can be stored in one write.
func contiguousPrefix(items []handOver) int {
	n := 1
	for n < len(items) && n < maxWriteBlocks && items[n].queue == items[0].queue &&
		items[n].from == items[n-1].to && items[n].from/FileEntries == items[0].from/FileEntries {
		n++
	}
	return n
}

// publish passes the stored handovers on to the next Poll, and credits their bytes to DirtyFree.
func (w *writer) publish() {
	if len(w.stored) == 0 {
		return
	}
	x := w.x
	x.mu.Lock()
	x.done = append(x.done, w.stored...)
	x.updateInbox()
	x.mu.Unlock()
	x.dirty.Add(-int64(len(w.stored)) * BlockBytes)
	x.stats.blocksStored.Add(uint64(len(w.stored)))
	w.stored = w.stored[:0]
	if x.notifyDirty.Load() && x.notifyDirty.Swap(false) {
		x.opt.OnLoad()
	}
}

// endPass publishes the result of a pass to awaitWriter, and schedules a retry if any write has failed.
func (w *writer) endPass() {
	w.publish()
	x := w.x
	stored := w.lastTried
	for _, h := range w.failed {
		stored = min(stored, h.number-1)
	}
	var failure error
	if len(w.failed) > 0 {
		failure = w.err
	}
	x.mu.Lock()
	if x.stopped {
		x.mu.Unlock()
		return // store may have returned before it tried every item
	}
	x.stored = stored
	x.failure = failure
	x.passesEnded = x.passesBegun
	x.progress.Broadcast()
	x.mu.Unlock()

	switch {
	case failure == nil:
		w.backOff = 0
	case w.retry == nil:
		w.backOff = min(max(2*w.backOff, minBackOff), maxBackOff)
		w.retry = x.opt.after(w.backOff)
		x.stats.storeErrors.Add(1)
		x.log.Warn("index entries could not be stored; they stay in memory", "blocks", len(w.failed), "retry_in", w.backOff, "error", failure)
	}
}

// refillFreeList allocates blocks in advance, so that code under the journal lock does not have to.
func (x *Index) refillFreeList() {
	x.mu.Lock()
	enough := len(x.free) > growThreshold
	x.mu.Unlock()
	if enough {
		return
	}
	blocks := newChunk()
	x.mu.Lock()
	x.addFree(blocks)
	x.mu.Unlock()
}
