package consumequeue

import (
	"cmp"
	"slices"
	"time"
)

// loadBatch is the most blocks that the loader reads before it publishes them.
const loadBatch = 64

// loader is the private state of the goroutine that reads requested blocks from their files.
type loader struct {
	x            *Index
	work, failed []*Block
	ready        []*Block
	backOff      time.Duration
	retry        <-chan time.Time
}

func (x *Index) loadLoop() {
	defer x.wg.Done()
	defer x.failOnPanic("index loader")
	l := &loader{x: x}
	for {
		x.mu.Lock()
		l.work, x.requests = x.requests, l.work[:0]
		stopped := x.stopped
		x.mu.Unlock()
		if stopped {
			return
		}
		if len(l.work) == 0 {
			select {
			case <-x.signal[wakeLoader]:
				continue
			case <-l.retry:
				l.retry = nil
				l.work, l.failed = append(l.work, l.failed...), l.failed[:0]
			case <-x.stop:
				return
			}
		}
		// Sort by file and offset, so that the disk is read sequentially.
		slices.SortFunc(l.work, func(a, b *Block) int {
			if c := cmp.Compare(a.queue.id, b.queue.id); c != 0 {
				return c
			}
			return cmp.Compare(a.First, b.First)
		})
		for _, b := range l.work {
			l.load(b)
			if len(l.ready) == loadBatch {
				l.publish()
			}
		}
		l.publish()
	}
}

func (l *loader) load(b *Block) {
	x := l.x
	q := b.queue
	// Skip the read if the queue was dropped or the entries are below Begin, because nothing will look them up.
	if !q.dropped.Load() && b.From > q.begin.Load() {
		entries := b.Entries[:b.From-b.First]
		if err := x.files.read(q, b.First, entries); err != nil {
			l.failed = append(l.failed, b)
			l.scheduleRetry(err)
			return
		}
		x.stats.blocksLoaded.Add(1)
		x.reportHoles(q, b.First, entries)
	}
	l.ready = append(l.ready, b)
}

func (l *loader) scheduleRetry(err error) {
	if l.retry != nil {
		return
	}
	x := l.x
	l.backOff = min(max(2*l.backOff, minBackOff), maxBackOff)
	l.retry = x.opt.after(l.backOff)
	x.stats.loadErrors.Add(1)
	x.log.Warn("index entries could not be read", "retry_in", l.backOff, "error", err)
}

// publish passes the loaded blocks on to the next Poll, and calls OnLoad.
func (l *loader) publish() {
	if len(l.ready) == 0 {
		return
	}
	if l.retry == nil {
		l.backOff = 0
	}
	x := l.x
	x.mu.Lock()
	x.loaded = append(x.loaded, l.ready...)
	x.updateInbox()
	x.mu.Unlock()
	l.ready = l.ready[:0]
	x.opt.OnLoad()
}
