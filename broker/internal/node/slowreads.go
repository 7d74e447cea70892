package node

import (
	"sync"
	"time"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/state"
)

// A read that hangs keeps its goroutine until the disk answers. The code in this file keeps such a read from blocking
// the metrics, and the requests that need other parts of the disk.

const (
	// hangingAfter is how long a read must have been waiting to count as hanging.
	hangingAfter = time.Second
	// hangLogEvery is the time before a hanging read is logged, and between two such lines.
	hangLogEvery = 10 * time.Second
	// workersDuringHang is the size of PeekWorkers and of FindWorkers while a read hangs. Otherwise each has one worker,
	// so that queries cannot use more than one core.
	workersDuringHang = 16
	// ageWorkers is how many reads of ReadVisibleMsBriefly may hang at once.
	ageWorkers = 3
)

// OldestRead returns for how long the oldest pending read of a message or of the queue index has been waiting for the
// disk. It needs no lock.
func (rd *Reader) OldestRead() time.Duration {
	inLog, _ := rd.Messages.Reads.Look()
	inIndex, _ := rd.node.indexReads.Look()
	return max(inLog.For, inIndex.For)
}

// watchReads logs hanging reads, and adds workers while there are any. It returns when the node closes.
func (nd *Node) watchReads() {
	ticker := time.NewTicker(hangingAfter)
	defer ticker.Stop()
	var logged time.Time
	for workers := 1; ; {
		select {
		case <-nd.Ctx.Done():
			return
		case <-ticker.C:
		}
		waited, wanted := nd.OldestRead(), 1
		if waited >= hangingAfter {
			wanted = workersDuringHang
		}
		if wanted != workers {
			workers = wanted
			nd.PeekWorkers.Resize(workers)
			nd.FindWorkers.Resize(workers)
		}
		if waited >= hangLogEvery && time.Since(logged) >= hangLogEvery {
			logged = time.Now()
			nd.Logger.Error("a read of the disk hangs, and the jobs that need it wait", "for", waited.Round(time.Second))
		}
	}
}

// ageReads holds the reads of ReadVisibleMsBriefly that have not ended.
type ageReads struct {
	workers request.Workers
	mu      sync.Mutex
	pending map[state.MessageName]*ageRead
}

type ageRead struct {
	deadline time.Time
	done     chan struct{} // closed when ms and ok are set
	ms       int64
	ok       bool
}

// ReadVisibleMsBriefly is ReadVisibleMs for metrics and lists, which must answer even if the disk hangs. ok is also false
// if the read has not ended within hangingAfter.
func (rd *Reader) ReadVisibleMsBriefly(m WaitingMessage) (ms int64, ok bool) {
	read := rd.startAgeRead(m)
	if read == nil {
		return 0, false
	}
	overdue := time.NewTimer(time.Until(read.deadline))
	defer overdue.Stop()
	select {
	case <-read.done:
		return read.ms, read.ok
	case <-overdue.C:
	case <-rd.Ctx.Done():
	}
	return 0, false
}

// startAgeRead returns the pending read of a message, or a new one. It returns nil if all workers hang.
func (rd *Reader) startAgeRead(m WaitingMessage) *ageRead {
	ages, now := &rd.ages, time.Now()
	ages.mu.Lock()
	defer ages.mu.Unlock()
	if read := ages.pending[m.MessageName]; read != nil {
		return read
	}
	hanging := 0
	for _, read := range ages.pending {
		if !now.Before(read.deadline) {
			hanging++
		}
	}
	if hanging >= ageWorkers || rd.Ctx.Err() != nil {
		return nil
	}
	read := &ageRead{deadline: now.Add(hangingAfter), done: make(chan struct{})}
	ages.pending[m.MessageName] = read
	ages.workers.Add(nil, func() {
		read.ms, read.ok = rd.ReadVisibleMs(&m)
		ages.mu.Lock()
		defer ages.mu.Unlock()
		delete(ages.pending, m.MessageName)
		close(read.done)
	})
	return read
}

func (ages *ageReads) start() {
	ages.pending = map[state.MessageName]*ageRead{}
	ages.workers.Start(ageWorkers)
}
