package consumequeue

// sweepLoop is the file remover, the goroutine that deletes the files of dropped topics and those below a queue's
// Begin. If the broker crashes first, recovery deletes them.
func (x *Index) sweepLoop() {
	defer x.wg.Done()
	defer x.failOnPanic("index file remover")
	for {
		x.mu.Lock()
		drops, begins := x.drops, x.toSweep
		x.drops, x.toSweep = nil, nil
		x.sweeping = len(drops)+len(begins) > 0
		for _, q := range begins {
			q.sweepQueued = false
		}
		stopped := x.stopped
		x.mu.Unlock()
		if stopped {
			return
		}
		if len(drops)+len(begins) == 0 {
			select {
			case <-x.signal[wakeSweeper]:
			case <-x.stop:
				return
			}
			continue
		}
		for _, topic := range drops {
			x.files.drop(topic)
			if err := x.files.removeTopic(topic); err != nil {
				x.log.Warn("index files of a deleted topic could not be removed; the next start tries again", "topic", topic, "error", err)
			}
		}
		for _, q := range begins {
			x.sweep(q)
		}
	}
}

// sweep deletes the files below the Begin of q. A failed deletion is retried when the queue's next file becomes
// obsolete.
func (x *Index) sweep(q *Queue) {
	var failure error
	first := q.firstFile
	for n := q.firstFile; n < q.begin.Load()/FileEntries; n++ {
		select {
		case <-x.stop:
			return
		default:
		}
		if q.dropped.Load() {
			return // all files of the topic will be deleted
		}
		if err := x.files.remove(q, n); err != nil {
			failure = err
		}
		if failure == nil {
			first = n + 1
		}
	}
	q.firstFile = first
	if failure != nil {
		x.log.Warn("cannot remove the index files of deleted messages; the next start tries again",
			"topic", q.topic, "queue", q.queue, "begin", q.Begin(), "error", failure)
	}
}
