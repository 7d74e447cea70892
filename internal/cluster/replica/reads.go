package replica

import (
	"container/list"
	"errors"
	"sync"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/journal"
)

// A node watches the reads of its pops. It also reads its own log regularly, because a follower has no pops.

// failedReadCounts is how long a node counts as unable to read after a read has failed.
const failedReadCounts = 10 * time.Second

// diskWatch notices operations on the disk that hang or fail. It is safe for concurrent use.
type diskWatch struct {
	mu      sync.Mutex
	pending list.List // of time.Time, oldest first
	// The first and the latest of a series of failures.
	failingSince, failed time.Time
}

// begin notes an operation until end is called with its result. Only EIO counts as a failure of the disk.
func (w *diskWatch) begin() (end func(error)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	op := w.pending.PushBack(time.Now())
	return func(err error) {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.pending.Remove(op); errors.Is(err, syscall.EIO) {
			if time.Since(w.failed) >= failedReadCounts {
				w.failingSince = time.Now()
			}
			w.failed = time.Now()
		}
	}
}

// look returns how long the oldest pending operation has taken, and for how long operations have been failing.
func (w *diskWatch) look() (waited, failing time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if oldest := w.pending.Front(); oldest != nil {
		waited = time.Since(oldest.Value.(time.Time))
	}
	if time.Since(w.failed) < failedReadCounts {
		failing = time.Since(w.failingSince)
	}
	return waited, failing
}

// BeginRead implements quorum.Quorum.
func (n *instance) BeginRead() (end func(error)) { return n.popReads.begin() }

// ReadIsLate implements quorum.Quorum.
func (n *instance) ReadIsLate() bool {
	waited, _ := n.popReads.look()
	return waited > journal.MaxStepMs*time.Millisecond
}

// probeReads reads the last stable entry from its file, beside the Raft loop, unless the previous probe has not returned.
func (n *instance) probeReads() {
	log, stable := n.entries.log, n.Stable()
	if n.stableIndex == 0 || !n.probing.CompareAndSwap(false, true) {
		return
	}
	end := n.probes.begin()
	go func() {
		_, err := log.ReadHeader(stable - codec.EntryBytes)
		end(err)
		n.probing.Store(false)
	}()
}

// readProblem says what has been wrong with this node's reads for longer than limit, or returns "".
func (n *instance) readProblem(limit time.Duration) string {
	for _, w := range []*diskWatch{&n.popReads, &n.probes} {
		if waited, failing := w.look(); failing > limit {
			return "the node's disk fails to read its log"
		} else if waited > limit {
			return "a read of the node's log hangs"
		}
	}
	return ""
}
